"""What each step of the owner's policy does to the attempts here. `owner_rules.py` says when a step is due. [pure]"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from depalma.agent.core import warnings
from depalma.agent.core.events import Action, LocalAttempt, Lower, OwnerChanged, Resume, Suspend
from depalma.agent.core.slot_executors import SlotExecutors

#: The reason for which executors are suspended while the owner uses the machine.
OWNER = "owner"
#: Up to this age, a call of a kept worker runs again elsewhere instead of being suspended for the owner.
YOUNG_CALL_S = 60.0


def lower_and_suspend(old: OwnerChanged, new: OwnerChanged, executors: SlotExecutors, now: float) -> list[Action]:
    """Stops or restarts the clocks of the executors, and returns what is to be done to their processes."""
    actions: list[Action] = [Lower(new.lower)] if new.lower != old.lower else []
    if new.suspend != old.suspend:
        for executor in executors.by_id.values():
            (executor.suspend if new.suspend else executor.resume)(OWNER, now)
        actions.append((Suspend if new.suspend else Resume)(None, OWNER))
    return actions


def calls_to_move(executors: SlotExecutors, now: float) -> Iterator[LocalAttempt]:
    """Yields the young calls of kept workers, which are moved: suspended, they would hold the memory of their GPU."""
    for worker in executors.kept.values():
        for call in worker.queue if now - worker.head_since_s < YOUNG_CALL_S else ():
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
