"""Says which paths the processes of a sealed job may use, and checks those of `--reads` before and after an attempt."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.agent.blobs.trees import FETCH_FOR_S
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.needs import Need
from depalma.agent.environments.directory import EnvironmentDirectory, runtime_directory
from depalma.agent.environments.lent_packages import lent_packages
from depalma.agent.host.host_facts import printable
from depalma.agent.launch.feature import Feature, Preparer
from depalma.agent.launch.plan import LaunchPlan, Process
from depalma.agent.launch.variables import Source
from depalma.agent.monitor.python_paths import python_paths
from depalma.agent.monitor.seal import Seal
from depalma.agent.monitor.system_paths import SOFTWARE
from depalma.agent.sandboxes.layout import account_variables
from depalma.agent.scratch.feature import read_argument
from depalma.agent.seals.stamps import Stamper
from depalma.errors import DepalmaError
from depalma.model import AttemptRef
from depalma.model.protocols.agents import Assignment, JobTemplate
from depalma.model.submission.cells import fills_options, own_variable
from depalma.model.submission.reads import read_paths, reads_problem, stamps_bytes

#: Below the directory of its plan, a worker unpacks modules, moves the files of its calls, and stores their results.
_OF_WORKERS = ("scratch/shipped", "staged", "output", "trash", "blobs/out")


class SealNeed(Need, frozen=True):
    """This host can seal the tasks of a job, and an attempt's paths are as its key says."""

    has_paths: bool
    attempt: AttemptRef | None = None  #: None among the needs of the job, and without paths

    @classmethod
    def of_job(cls, template: JobTemplate) -> Iterable[Need]:
        return [cls(bool(stamps_bytes(template.spec)))] if template.spec.reuse else ()

    def of_attempt(self, assignment: Assignment) -> Need:
        return SealNeed(True, (assignment.job, assignment.task, assignment.attempt)) if self.has_paths else self

    @property
    def stays_prepared(self) -> bool:
        return not self.has_paths


class SealFeature(Feature):
    """The monitor applies a seal, or in an image the launcher does."""

    def __init__(self, root: Path, software_folders: Sequence[str], check: Preparer) -> None:
        self._root = root
        self.preparers = {SealNeed: check}
        # The file in /etc is often a link, and its target is replaced whenever the network changes.
        name_servers = os.path.dirname(os.path.realpath("/etc/resolv.conf"))
        packages = (os.path.dirname(package) for package in lent_packages().values())
        found = *SOFTWARE, name_servers, *python_paths(sys.executable), *packages
        self._software = tuple(dict.fromkeys((*found, *map(os.path.expanduser, software_folders))))

    def add_to(self, plan: LaunchPlan) -> None:
        spec = plan.spec
        if spec.reads or spec.reuse:
            plan.wrappers.append(partial(self._sealed, plan, self._seal_of(plan) if spec.reuse else None))
        if spec.reuse and spec.image is None:
            plan.variables.withhold("HOME", "TMPDIR")  # The monitor sets them.
            plan.variables.set(Source.DEFAULT, {} if plan.user else account_variables())

    def _seal_of(self, plan: LaunchPlan) -> Seal:
        """Returns what all processes of a job may use. What it reads in the agent's directory is named by digests."""
        root, directory, is_in_image = self._root, plan.directory, plan.spec.image is not None
        writable = [os.path.dirname(plan.scratch), f"{directory}/spool"]
        if plan.job.is_function:  # A file cannot be renamed from one mount of an image to another.
            writable = [directory] if is_in_image else [*writable, *(f"{directory}/{name}" for name in _OF_WORKERS)]
        readable = [f"{root}/code", f"{root}/trees/{plan.user or '-'}"]
        readable.append(f"{root}/people/{plan.user}/given" if plan.user else f"{root}/blobs/cache")
        if not is_in_image:
            readable += (*self._software, str(runtime_directory(root)), str(EnvironmentDirectory(root, plan.user).own))
        return Seal(plan.scratch, writable, readable)

    def _sealed(self, plan: LaunchPlan, seal: Seal | None, process: Process) -> Process:
        """Returns a process with its seal and the paths of `--reads`, which an image shows also without a seal."""
        given = process.attempt.argument if process.attempt and not plan.job.is_function else None
        fills = fills_options(plan.spec)
        argument = (
            read_argument(given, self._root / "blobs" / "cache") if given and (plan.spec.reads or fills) else None
        )
        paths = read_paths(plan.spec, argument)
        reads = [os.fsdecode(one.path) for one in paths if one.path.startswith(b"/") and not one.is_python]
        reads += (target for one in paths for target in plan.job.link_targets.get(one, ()))
        if seal is not None:
            # A function brings the modules that its caller has found there.
            names = ("LD_LIBRARY_PATH",) if plan.job.is_function else ("LD_LIBRARY_PATH", "PYTHONPATH")
            searched = ":".join(plan.variables.submitted.get(name, "") for name in names)
            if fills and argument is not None:
                searched = own_variable(plan.spec, "", searched, argument.decode(errors="surrogateescape"))
            seal = seal._replace(searched=list(filter(os.path.isabs, searched.split(":"))))
        if seal is not None and plan.interpreter != sys.executable:
            seal = seal._replace(python=plan.interpreter)
        return process._replace(seal=seal, reads=reads)


class SealChecks:
    """Prepares a `SealNeed`, and checks an attempt's paths again at its end."""

    def __init__(
        self,
        core: AgentCore,
        stamper: Stamper,
        blobs: BlobTransfer,
        has_outdated_monitor: Callable[[], bool],
        deliver: Callable[[ev.AnyEvent], None],
    ) -> None:
        self._core = core
        self._stamper = stamper
        self._blobs = blobs
        self._has_outdated_monitor = has_outdated_monitor
        self._deliver = deliver

    async def prepare(self, need: SealNeed) -> None:
        """Answers with Prepared or Unprepared."""
        if self._has_outdated_monitor():  # It would pass over the seal.
            reason = "it seals no task until the commands that have outlasted its upgrade have ended"
            self._deliver(ev.Unprepared(need, reason))
        elif need.attempt and (problem := await self.problem(need.attempt, has_run=False)):
            self._deliver(ev.Unprepared(need, problem, for_good=True))
        else:
            self._deliver(ev.Prepared(need))

    async def problem(self, ref: AttemptRef, *, has_run: bool) -> str:
        """Returns how an attempt's paths differ now from those that its key was made of; empty if they do not."""
        attempt = self._core.attempts.get(ref)
        if attempt is None:
            return "the attempt has ended"
        given, job, is_command = attempt.argument, attempt.job, not attempt.job.is_function
        try:
            if is_command and given.argument_blob:
                await self._blobs.have(given.argument_blob, FETCH_FOR_S)
            argument = read_argument(given, self._blobs.cache.directory) if is_command else None
            paths = read_paths(job.spec, argument)
            # Short tasks start by the look at the end of the one before. What that misses, their own end shows.
            for may_be_recent in (False,) if has_run else (True, False):
                found = await self._stamper.look(paths, job.id, job.template.proven_user, may_be_recent=may_be_recent)
                now = [found[one].stamp for one in paths]
                if not (problem := reads_problem(paths, given.stamps, now, has_run=has_run)):
                    break
        except (DepalmaError, OSError, ValueError) as error:
            return printable(f"the paths that it reads cannot be looked at: {error}")
        job.link_targets |= {one: found[one].link_targets for one in paths if found[one].link_targets}
        return printable(problem)
