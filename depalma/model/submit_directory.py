"""Which jobs may run where they were submitted, on hosts that share that directory. [pure]"""

from __future__ import annotations

from msgspec import Struct

from depalma.model.jobs import JobSpec, has_staged_files

#: Variables of a task. The monitor takes the id out when it chooses the directory (agent/monitor/submit_directory.py).
SUBMIT_DIR, SUBMIT_DIR_ID = "DEPALMA_SUBMIT_DIR", "DEPALMA_SUBMIT_DIR_ID"
#: `UID:UMASK` of a call's caller. The worker takes it out (agent/workers/worker_job.py).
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
    return bool(spec.cwd or spec.outputs or spec.scratch_bytes) or has_staged_files(spec)


def starts_beside_files(spec: JobSpec) -> bool:
    """Returns whether a job without a `cwd` starts where its own files are, and not where its image would have it."""
    return bool(spec.kind == "function" or spec.outputs or spec.submit_directory) or has_staged_files(spec)
