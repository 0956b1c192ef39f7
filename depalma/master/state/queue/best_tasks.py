"""Chooses the task that an input such as `job:42.best:loss` stands for. [pure]

A dependency with `best` is never waited for itself, since several may come to name one task. Its job also has a plain
dependency on the same job. When that is met, the choice is written into the spec as `task`, and stays through retries.
"""

from __future__ import annotations

from itertools import takewhile

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.progress import has_stored_values, task_values
from depalma.master.state.queue.inherited_checkpoints import NoCheckpoint, inherit
from depalma.master.state.steps import Steps
from depalma.master.state.task_states import FAILED, QUEUED, SUCCEEDED
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model.output.ranking import standing
from depalma.model.output.reported_values import MAX_NAMES, names_in, picked
from depalma.model.submission.best_tasks import no_best


class NoBest(Exception):
    """No task has succeeded with a number for the value. Only readers of the job may see the message."""


def best_of(source: Job, order: str) -> Steps[int]:
    """Returns the succeeded task that `show --sort` puts first. Errors: NoBest."""
    name, names = order.removeprefix("-"), dict[str, None]()
    best: tuple[tuple[int, float], int] | None = None
    for index in range(source.first, source.first + source.total) if has_stored_values(source) else ():
        reported = task_values(None, source, index)
        values = picked(reported, name)
        if source.states[index - source.first] == SUCCEEDED and values.get(name) is not None:
            own = standing(index, "succeeded", values, name, descending=order != name), index
            best = min(best or own, own)
        elif best is None and len(names) < MAX_NAMES:
            names.update(dict.fromkeys(names_in(reported)))
        if index % 50 == 0:
            yield
    if best is None:
        raise NoBest(no_best(source.id, order, names))
    return best[1]


def choose(job: Job, source: Job) -> Steps[None]:
    """Records the best tasks of an ended job in one that takes their files or checkpoint.

    Errors: NoBest, NoCheckpoint.
    """
    # They stand last, so a job that waits for thousands of others does not search these at the end of each.
    for place in takewhile(lambda at: job.spec.after[at].best is not None, reversed(range(len(job.spec.after)))):
        if (one := job.spec.after[place]).job == source.id and one.best is not None:
            task = (yield from best_of(source, one.best)) if one.task is None else one.task
            chosen = replace(one, task=task, checkpoint_task=task if one.checkpoint else None)
            job.change_spec({"after": (*job.spec.after[:place], chosen, *job.spec.after[place + 1 :])})
            if one.checkpoint:
                inherit(job, chosen, source, marks_origin=True)


def choose_or_end(state: ClusterState, job: Job, source: Job, at: float) -> Steps[bool]:
    """Like `choose`, but ends the job if that fails, and then returns False."""
    need: UnmetNeed | None = UnmetNeed("job", source.id)
    try:
        yield from choose(job, source)
    except NoCheckpoint as error:
        reason = f"was to start from a checkpoint, but {error}"
    except NoBest as error:
        reason = f"was to take the best task of job {source.id}, but none has succeeded with that value"
        # Everybody sees the reason, so the names go into the error of a task, which fails for all. It must be one that
        # a retry can queue alone.
        if source.tally[SUCCEEDED] and not job.request.gang and (position := job.states.find(QUEUED)) >= 0:
            job.fail_queued([position], at, error.args[0])
            state.events.add("task.finished", at, refs=((job.id, job.first + position, 0),), words=bytes([FAILED]))
            need = None
    else:
        return True
    yield from state.cancel_in_steps(job, at, reason=reason, need=need)
    return False
