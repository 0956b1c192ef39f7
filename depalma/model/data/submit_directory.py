"""Which jobs may run where they were submitted, on hosts that share that directory. [pure]"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from depalma.model.attempts.ports import NOTEBOOK_TAG
from depalma.model.jobs import JobSpec, has_staged_files

#: Variables of a task. The monitor takes the id out when it checks the directory (agent/monitor/submit_directory.py).
SUBMIT_DIR, SUBMIT_DIR_ID = "DEPALMA_SUBMIT_DIR", "DEPALMA_SUBMIT_DIR_ID"
#: Ends the id of a job that 0.6 or older has stored, and that runs in a scratch directory on hosts without its own.
BY_HOST = "?"
#: `UID:UMASK` of the caller. The monitor takes it out, or else the worker (agent/workers/worker_job.py).
SUBMIT_UMASK = "DEPALMA_SUBMIT_UMASK"
#: A host that has not said by then whether it shares a directory counts as absent.
ANSWER_S = 10.0


class DirectoryChoice(Struct, frozen=True):
    """Whether a job can run in its caller's directory."""

    is_shared: bool  #: If so, the path becomes its `cwd`. If not, it runs in a scratch directory.
    hosts: tuple[str, ...] = ()  #: for its `submit_directory`
    hosts_left_out: int = 0  #: they could run the job, but are not known to share the directory


def needs_other_directory(spec: JobSpec) -> bool:
    """Returns whether a job cannot run in the directory of its submission.

    That is so if the job names a directory of its own, or has an option that works only in a scratch directory.
    """
    return bool(spec.cwd or spec.outputs or spec.scratch_bytes) or has_staged_files(replace(spec, script=False))


def may_run_at_caller(spec: JobSpec) -> bool:
    """Returns whether a command is to run in its `submit_directory`, as far as that is known.

    An absolute `cwd` is a path of the hosts, for which a `submit_directory` only brings the umask. That is also so for
    any `cwd` in an image, where the launcher looks for it.
    """
    directory = spec.submit_directory
    if directory is None or spec.kind != "command":
        return False
    return bool(directory.is_shared) and spec.image is None if spec.cwd else directory.is_shared is not False


def may_repeat_unasked(spec: JobSpec) -> bool:
    """Returns whether a program that has begun and failed may run again without using a retry.

    Only a scratch directory is new for each attempt. In any other, the next one would add to what this one has written.
    """
    return spec.restartable and not spec.cwd and not may_run_at_caller(spec)


def starts_beside_files(spec: JobSpec) -> bool:
    """Returns whether a job without a `cwd` starts where its own files are, and not where its image would have it."""
    offers_directory = spec.submit_directory is not None and not spec.cwd
    return bool(spec.kind == "function" or spec.outputs or offers_directory) or has_staged_files(spec)


def scratch_statement(*, has_project: bool) -> str:
    """Says where a command runs that has no directory of its own, and is offered none."""
    return "runs in a scratch directory" + (", with a copy of its project" if has_project else "")


def _has_entry_point(spec: JobSpec) -> bool:
    """Returns whether a command is known to start in the directory of its image because of an entry point."""
    image = spec.image
    if image is None or spec.cwd or spec.outside_image is not None or NOTEBOOK_TAG in spec.tags:
        return False
    if spec.entrypoint is not None:
        return bool(spec.entrypoint)
    return not image.skips_entry_point and any(platform.entry_point for platform in image.platforms)


def statement_of(spec: JobSpec) -> str:
    """Says where the tasks of a new command run; empty if an absolute `cwd` or an image decides that."""
    directory = spec.submit_directory
    if spec.kind != "command" or (spec.cwd and not may_run_at_caller(spec)):
        return ""
    if _has_entry_point(spec):
        return "runs in the working directory of its image, and finds its files in $DEPALMA_SCRATCH"
    if directory is None:
        return "" if spec.image else scratch_statement(has_project=bool(spec.project and spec.project.source))
    if directory.is_shared is None:
        return ""
    if not directory.is_shared:
        return f"runs in a scratch directory, since the hosts do not share {directory.path}"
    if not directory.hosts:
        return f"runs in {directory.path}"
    names = ", ".join(directory.hosts) if len(directory.hosts) <= 5 else f"{len(directory.hosts)} of them"
    return f"runs in {directory.path}, and only on the hosts that share it: {names}"
