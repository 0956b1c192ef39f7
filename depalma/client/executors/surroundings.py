"""Gives the calls of an executor their caller's directory and variables, as the processes of a local pool have them."""

from __future__ import annotations

import logging
from functools import cache, cached_property
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from depalma.client.api_call import ApiCall
from depalma.client.routes import submissions
from depalma.client.submission import submit_directory
from depalma.common import own_variables
from depalma.model import JobSpec
from depalma.model.data.job_paths import SubmitDirectory
from depalma.model.data.submit_directory import DirectoryChoice, needs_other_directory

if TYPE_CHECKING:
    from depalma.client.submission.specs import PreparedJob

log = logging.getLogger("depalma")


class Surroundings:
    """The directory and the variables that a program has at an executor's first call."""

    def __init__(self, *, in_scratch: bool) -> None:
        self._in_scratch = in_scratch

    @cached_property
    def _variables(self) -> tuple[dict[str, str], tuple[str, ...]]:
        return own_variables.changes()

    @cached_property
    def _directory(self) -> SubmitDirectory | None:
        return None if self._in_scratch else submit_directory.current()

    def added_to(self, job: PreparedJob) -> PreparedJob:
        """Returns a job with the variables. Unless it needs another directory, it also offers the caller's."""
        own, deleted = self._variables
        here = None if _has_own_directory(job) else self._directory
        return replace(job, spec=replace(job.spec, env=own | job.spec.env, unset_env=deleted, submit_directory=here))


def _has_own_directory(job: PreparedJob) -> bool:
    """Returns whether a job, with its project attached, has files or a `cwd` that rule out the caller's directory."""
    spec = job.spec
    has_files = job.inputs is not None or spec.image is not None or bool(spec.project and spec.project.source)
    return has_files or needs_other_directory(spec)


def shared_directory(job: PreparedJob, here: SubmitDirectory, *, tells: bool = True) -> ApiCall[SubmitDirectory | None]:
    """Returns the caller's directory `here` with its hosts, if an executor with this job would run its calls there."""
    if _has_own_directory(job):
        return None
    spec = replace(job.spec, submit_directory=here)
    return in_chosen_directory(spec, (yield from choose_directory(spec, tells=tells))).submit_directory


def choose_directory(spec: JobSpec, *, tells: bool = True) -> ApiCall[DirectoryChoice]:
    """Asks the cluster whether a job can run in the directory that it offers. With `tells`, it logs what is lost."""
    assert spec.submit_directory is not None
    question = replace(spec, env={}, count=0, function="", function_pickle=None, attachments=None)
    choice = msgspec.convert((yield from submissions.directory_choice(question)), DirectoryChoice)
    if tells and not choice.is_shared:
        log.info("depalma: no host shares %s, so calls run in scratch directories", spec.submit_directory.path)
    elif tells and choice.hosts_left_out:
        _tell_of_idle_hosts(spec.submit_directory.path, len(choice.hosts), choice.hosts_left_out)
    return choice


@cache
def _tell_of_idle_hosts(path: str, sharing: int, left_out: int) -> None:
    """Says once that a part of the cluster stays idle. Only the user knows whether the calls need the directory."""
    log.warning(
        "depalma: calls run in %s, which only %d of %d hosts share; to use all hosts without it, pass in_scratch=True",
        path,
        sharing,
        sharing + left_out,
    )


def in_chosen_directory(spec: JobSpec, choice: DirectoryChoice) -> JobSpec:
    """Returns the spec of a job that runs in the chosen directory on every host, or fails."""
    if spec.submit_directory is None or not choice.is_shared:
        return replace(spec, submit_directory=None)
    directory = replace(spec.submit_directory, hosts=choice.hosts)
    return replace(spec, submit_directory=directory, cwd=directory.path)
