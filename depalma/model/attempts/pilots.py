"""Jobs whose calls skip the log (`durable=False`, docs/adr/0099). [pure]

Each task of such a job is a *pilot*: it holds a worker, to which its program sends the calls itself. For the state, the
dispatcher and the leases, a pilot is a task like any other.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

if TYPE_CHECKING:
    from depalma.model.jobs import JobSpec
    from depalma.model.task_states import TaskState

#: The last failures that a pilot reports, and that its job keeps.
KEPT_FAILURES = 5
#: Why any other job with `durable=False` is refused.
ONLY_CALLS_SKIP_THE_LOG = (
    "durable=False is only for the calls of a running Python program, in executor() and map(); leave it out here"
)


class CallCounts(Struct, frozen=True, gc=False):
    """The tries that a pilot, or all pilots of a job, have run; or, if `is_final`, how the calls have ended."""

    succeeded: int = 0
    failed: int = 0
    last_failures: tuple[str, ...] = ()  #: one line each, the newest last
    cancelled: int = 0
    is_final: bool = False  #: It is the word of the program, with which that closes the job.

    def with_failure(self, error: str) -> CallCounts:
        """Returns the counts with one more call, which has failed with this error or traceback."""
        line = error.strip().rpartition("\n")[2][:200].encode(errors="backslashreplace").decode()
        return replace(self, failed=self.failed + 1, last_failures=(*self.last_failures, line)[-KEPT_FAILURES:])

    def state(self) -> TaskState:
        """Returns the state of a job that has ended with these counts. Without its program's word, it is cancelled."""
        if self.is_final and self.failed:
            return "failed"
        return "succeeded" if self.is_final and not self.cancelled else "cancelled"


def without_calls(job: int) -> str:
    """Returns why a job of pilots cannot be retried or copied, and why its calls cannot be read."""
    return f"job {job} was submitted with durable=False, so only its program knows its calls; run that again"


def program_of(spec: JobSpec) -> str:
    """Returns the name of the program that a job of pilots belongs to. The rest of the field tells its jobs apart."""
    return spec.pilots_of.partition(".")[0]


def option_needing_log(spec: JobSpec) -> str:
    """Returns the keyword of an option that needs each call to be a task of its own; empty if there is none."""
    options = {
        "outputs": spec.outputs,
        "checkpoint": spec.checkpoint,
        "reuse": spec.reuse,
        "keep": spec.keep,
        "hosts": spec.hosts,
        "gang": spec.gang,
        "prune": spec.prune,
        "memory_max": spec.memory_max_bytes,
        "resume_on_timeout": spec.resume_on_timeout,
        "task_start_within_s": spec.task_start_within_s,
        "backoff_s": spec.backoff_s,
        "retry_exit_codes": spec.retry_exit_codes,
        "after_each": any(one.each for one in spec.after),
        "restartable": not spec.restartable,
    }
    return next((name for name, is_given in options.items() if is_given), "")
