"""Decides whether the owner of the machine uses it, and what tasks have to do for him. [pure]"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct

from depalma.agent.core import warnings
from depalma.agent.core.events import Action, LocalAttempt, OwnerChanged, Resume, Suspend
from depalma.agent.core.slot_executors import SlotExecutors
from depalma.model.machines.owner_policy import STEPS, HostPause, OwnerPolicy, is_open

#: Foreign load counts as gone after it was below this part of its limit for so long: load comes in bursts.
QUIET_PART, QUIET_S = 0.8, 30.0
#: The reason for which executors are suspended while the owner uses the machine.
OWNER = "owner"
#: Up to this age, a call of a kept worker runs again elsewhere instead of being suspended for the owner.
_YOUNG_CALL_S = 60.0


class OwnerReading(Struct, frozen=True):
    """What was measured at one moment; None = it could not be, or the policy does not need it."""

    wall: float  #: seconds since the epoch
    weekday: int = 0  #: local time; Monday is 0
    minute: int = 0  #: of the day
    input_at: float | None = None  #: seconds since the epoch: the last input or login
    input_where: str = ""
    cpu_percent: float | None = None  #: what others used of all processors, over some seconds
    gpu_percent: float | None = None  #: what others use of the busiest GPU


class _ForeignLoad:
    """The load of others on one resource: it counts at once, and until it has been low for a while."""

    def __init__(self) -> None:
        self.busy = False
        self._low_since_s: float | None = None

    def is_high(self, percent: float | None, limit: float, now: float) -> bool:
        """Returns whether foreign load counts as high.

        It does above the limit, and until it has been low for `QUIET_S`.
        """
        if not limit:
            self.busy, self._low_since_s = False, None
        elif percent is not None and percent > limit:
            self.busy, self._low_since_s = True, None
        elif self.busy and (percent is None or percent > QUIET_PART * limit):
            self._low_since_s = None
        elif self.busy:
            self._low_since_s = now if self._low_since_s is None else self._low_since_s
            if now - self._low_since_s >= QUIET_S:
                self.busy, self._low_since_s = False, None
        return self.busy


class OwnerRules:
    """Applies the policy to what was measured. `now`: seconds of a clock that nobody sets."""

    def __init__(self) -> None:
        self._cpu, self._gpu = _ForeignLoad(), _ForeignLoad()
        self._input_at: float | None = None
        self._input_s = 0.0
        self._causes: dict[str, str] = {}
        self._since_s = 0.0

    def look(self, policy: OwnerPolicy, reading: OwnerReading, pause: HostPause | None, now: float) -> OwnerChanged:
        """Returns why the owner counts as present, if he does, and which steps of the policy are due by now."""
        causes = self._causes_of(policy, reading, pause, now)
        if causes and not self._causes:
            self._since_s = now
        # A cause keeps its first wording: it contains numbers that always change.
        self._causes = {kind: self._causes.get(kind, words) for kind, words in causes.items()}
        if not causes:
            return OwnerChanged()
        present_s = now - self._since_s
        taken = [step for step in STEPS if (at := getattr(policy, f"{step}_s")) is not None and present_s >= at]
        grace_s = 0.0
        if policy.warn_s is not None and policy.requeue_s is not None:
            grace_s = policy.requeue_s - policy.warn_s
        return OwnerChanged(
            reason="; ".join(self._causes.values()),
            step=STEPS[taken[-1]] if taken else "",
            lower="lower" in taken,
            suspend="suspend" in taken,
            end="warn" in taken or "requeue" in taken,
            grace_s=grace_s,
            end_all=policy.requeue_all,
            frees_gpus=policy.warn_s is not None,
        )

    def _causes_of(
        self, policy: OwnerPolicy, reading: OwnerReading, pause: HostPause | None, now: float
    ) -> dict[str, str]:
        """Returns the reasons for which the owner counts as present, in words, each under a key that stays the same."""
        causes = {}
        if pause is not None and not pause.is_over(reading.wall):
            causes[f"pause {pause.at}"] = pause.words
        if not is_open(policy.hours, reading.weekday, reading.minute):
            causes[f"hours {policy.hours}"] = f"outside its hours ({policy.hours})"
        if policy.idle_s and self._idle_s(reading, now) < policy.idle_s:
            causes["input"] = f"input{' at ' if reading.input_where else ''}{reading.input_where}"
        for kind, load, percent, limit, what in (
            ("cpu", self._cpu, reading.cpu_percent, policy.cpu_percent, "the processors"),
            ("gpu", self._gpu, reading.gpu_percent, policy.gpu_percent, "a GPU"),
        ):
            if load.is_high(percent, limit, now):
                causes[kind] = f"others use {percent or limit:.0f} % of {what}, allowed are {limit:g} %"
        return causes

    def _idle_s(self, reading: OwnerReading, now: float) -> float:
        """Returns for how long there was no input. The wall clock may be set, so it counts only for the first input."""
        if reading.input_at is None:
            return float("inf")
        if reading.input_at != self._input_at:
            first = self._input_at is None
            self._input_at = reading.input_at
            # A new input has just happened, whatever its time says; of the first one only its time is known.
            self._input_s = now - max(0.0, reading.wall - reading.input_at) if first else now
        return now - self._input_s


# ------------------------------------------------------------
# What each step of the owner's policy does to the attempts here.


def suspend_or_resume(old: OwnerChanged, new: OwnerChanged, executors: SlotExecutors, now: float) -> list[Action]:
    """Stops or restarts the clocks of the executors, and returns what is to be done to their processes."""
    if new.suspend == old.suspend:
        return []
    for executor in executors.by_id.values():
        (executor.suspend if new.suspend else executor.resume)(OWNER, now)
    return [(Suspend if new.suspend else Resume)(None, OWNER)]


def calls_to_move(executors: SlotExecutors, now: float) -> Iterator[LocalAttempt]:
    """Yields the young calls of kept workers, which are moved: suspended, they would hold the memory of their GPU."""
    for worker in executors.kept.values():
        for call in worker.queue if now - worker.head_since_s < _YOUNG_CALL_S else ():
            if call.job.spec.restartable and not call.job.spec.checkpoint and not call.is_being_ended:
                yield call


def evictions(owner: OwnerChanged, attempts: Iterable[LocalAttempt]) -> Iterator[tuple[LocalAttempt, float]]:
    """Yields the attempts that have to go, each with the seconds of its warning, and sets their grace times."""
    for attempt in list(attempts) if owner.end or owner.frees_gpus else ():
        spec = attempt.job.spec
        may_move = spec.restartable or owner.end_all  # The others stay suspended.
        can_free_gpu = attempt.argument.gpus and spec.checkpoint and spec.restartable
        if attempt.state == "sent" and not attempt.forced_outcome and may_move and (owner.end or can_free_gpu):
            # The owner's policy says how long warning and grace may take together, whatever the job asks for.
            lead_s = min(warnings.lead_time_s(attempt), owner.grace_s)
            attempt.grace_s = owner.grace_s - lead_s
            yield attempt, lead_s
