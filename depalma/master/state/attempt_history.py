"""The earlier attempts of a task that needed more than one. [pure]"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
from depalma.model.machines.gpus import GpuUse
from depalma.model.output.reported_values import LastValues, PackedValues
from depalma.model.output.tail import OutputTail, not_kept

#: Attempts that a history keeps; older ones are only counted.
KEEP_ATTEMPTS = 20
#: Of how many of them, besides the last attempt, the end of the output is kept.
KEEP_TAILS = 5

_REPLACED = not_kept(f"only that of the last attempt and of the {KEEP_TAILS} before it is")


class PastAttempt(Struct, frozen=True, gc=False, array_like=True):
    """An attempt after which the task went back to the queue. `state`: failed, timed_out, returned, moved or
    lost."""

    number: int
    host: str
    state: str
    started_at: float | None
    finished_at: float
    reason: str
    tail: OutputTail | None = None  #: the end of what it wrote
    alternative: int = 0
    gpu: GpuUse | None = None
    fault: Fault | None = None
    checkpoint_problem: str = ""  #: why its last state was not committed


class Setbacks(Struct, frozen=True, gc=False, array_like=True):
    """The attempts in a row that a fault has sent back to the queue without using a retry."""

    count: int = 0
    since: float = 0.0
    hosts: tuple[str, ...] = ()

    def with_another(self, host: str, at: float) -> Setbacks:
        """Returns these setbacks with one more, which happened on `host`."""
        hosts = self.hosts if host in self.hosts else (*self.hosts, host)
        return Setbacks(self.count + 1, self.since if self.count else at, hosts)


NO_SETBACKS = Setbacks()


def is_setback(outcome: str, fault: Fault | None) -> bool:
    """Returns whether a fault has sent an attempt back to the queue without using a retry.

    A missing blob does not count, because it is waited for, or replaced by another version.
    """
    return (
        outcome in ("returned", "moved")
        and fault is not None
        and fault.kind not in (faults.MISSING_BLOB, faults.LOST_VERSION)
    )


class AttemptHistory(Struct, gc=False, array_like=True):
    """The attempts of a task that went back to the queue at least once."""

    last: int  #: number of the last attempt that ended so
    failures: int  #: those that count against the job's retries
    attempts: list[PastAttempt]  #: the latest ones
    timeouts: int = 0  #: those that timed out, where these count apart
    losses: int = 0  #: those whose host was lost
    resumes: int = 0  #: time limits that were covered by the job's `resume_on_timeout`
    setbacks: Setbacks = NO_SETBACKS
    quick_losses: int = 0  #: attempts in a row whose host was lost soon after their start
    has_unkept_checkpoint: bool = False  #: the report of some attempt has said so
    values: LastValues = ()  #: of the last attempt that had any; its lowest and highest are those of all attempts

    def add(self, past: PastAttempt) -> None:
        """Appends an attempt, keeping only the last `KEEP_ATTEMPTS` attempts and the output of the last
        `KEEP_TAILS`."""
        attempts = self.attempts
        attempts.append(past)
        del attempts[:-KEEP_ATTEMPTS]
        if len(attempts) > KEEP_TAILS and attempts[-KEEP_TAILS - 1].tail is not None:
            attempts[-KEEP_TAILS - 1] = replace(attempts[-KEEP_TAILS - 1], tail=_REPLACED)

    def keep_values(self, values: LastValues) -> None:
        """Keeps what the last attempt has reported, for the next one and for rankings."""
        if isinstance(values, PackedValues):  # Old rule: the plain pairs of earlier releases are not kept.
            self.values = values

    def count_setback(self, at: float) -> None:
        """Counts the last attempt if a fault has requeued it without using a retry, which is a *setback*.

        An attempt that has really run resets the count.
        """
        past = self.attempts[-1]
        if is_setback(past.state, past.fault):
            self.setbacks = self.setbacks.with_another(past.host, at)
        elif past.started_at is not None and past.state != "returned":
            self.setbacks = NO_SETBACKS

    def renew_retries(self) -> None:
        """Resets all counts of failures, so that the task has its full number of retries again."""
        self.failures = self.timeouts = self.losses = self.resumes = self.quick_losses = 0
        self.setbacks = NO_SETBACKS

    def attempt(self, number: int) -> PastAttempt | None:
        """Returns the attempt of this number, if it is not forgotten."""
        return next((past for past in self.attempts if past.number == number), None)
