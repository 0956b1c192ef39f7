"""Dependencies: jobs and tasks that wait for the end of others. [pure]

A job keeps what it still waits for (`Job.unmet`); a task that waits for partners has a bit for each of their jobs in
`Job.masks`. `waiters.py` has the reverse index.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import groupby, islice
from typing import Final

from depalma.master.state.cancelled_tasks import CancelledTasks
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import LogCommandRejected
from depalma.master.state.completions import OWN_INDEX
from depalma.master.state.handlers.validation import bad_field
from depalma.master.state.jobs import Job
from depalma.master.state.queue.awaited_ends import ABSENT, advice_on_parts, end_of
from depalma.master.state.queue.best_tasks import choose_or_end
from depalma.master.state.queue.inherited_checkpoints import NoCheckpoint, inherit
from depalma.master.state.queue.sources import add_sources, awaited_results, check_sources, follow_results
from depalma.master.state.queue.waiters import Dependents
from depalma.master.state.steps import Steps, at_once, batches
from depalma.master.state.task_states import BLOCKED, CUT_SHORT_CODES, WORDS
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import Dependency, JobSpec
from depalma.model.data.each_file import giver_of, lacks_tasks
from depalma.model.task_states import DONE_STATES, FAILURE_STATES, FINAL_STATES, STATES

_MEETS: Final = {"ok": frozenset(DONE_STATES), "fail": frozenset(FAILURE_STATES), "any": FINAL_STATES}
_EXPECTED: Final = {"ok": "succeed", "fail": "fail", "any": "end"}
#: By condition and state: the partner of the lowest rank speaks for a group that has ended. So a group is like a job:
#: one failure is its failure, and it was cut short only if all members were.
_RANKS: Final = {
    "ok": [(word in DONE_STATES) + (code in CUT_SHORT_CODES) for code, word in enumerate(WORDS)],
    "fail": [int(word not in FAILURE_STATES) for word in WORDS],
    "any": [0] * len(WORDS),
}
#: Jobs that are named one by one when all of them are waited for.
_NAMED = 3


def jobs_after_problem(state: ClusterState, spec: JobSpec) -> LogCommandRejected | None:
    """Refuses dependencies on jobs that are not there."""
    unknown = next((one.job for one in spec.after if one.job not in state.jobs), None)
    if unknown is None:
        return each_problem(spec, lambda job: state.jobs[job].spec)
    return LogCommandRejected("unknown_job", f"after: there is no job {unknown} (or it is no longer kept)")


def each_problem(spec: JobSpec, named: Callable[[int], JobSpec]) -> LogCommandRejected | None:
    """Refuses task-by-task dependencies on arrays with other indices, and on gangs, whose success can be taken back."""
    by_index = [one.job for one in spec.after if one.each and not one.by_name]
    if by_index and lacks_tasks(spec) and spec.each_file and spec.each_file.pattern:
        return bad_field("after.each", True, "beside each_file, only for a job whose tasks have names too")
    if any(named(job).indices != spec.indices for job in by_index):
        return bad_field("after.each", True, "for an array with gaps, only if both jobs have the same indices")
    if any(one.by_name and (named(one.job).open or not named(one.job).count) for one in spec.after):
        return bad_field("after.by_name", True, "only for a job that has tasks and is not open")
    gang = next((one.job for one in spec.after if one.each and named(one.job).gang), None)
    return bad_field("after.each", True, f"false for job {gang}, whose tasks are in gangs") if gang else None


def is_met_by(one: Dependency, end: str) -> bool:
    """Returns whether a dependency is met by this state of the job or the task that it names."""
    return end in _MEETS[one.when]


def doomed(state: ClusterState, spec: JobSpec) -> str:
    """Returns why a job that is submitted now would be cancelled at once; empty if it would not."""
    for one in spec.after:
        source = state.jobs[one.job]
        end = end_of(source, one.task)
        if not one.each and end and end not in _MEETS[one.when]:
            advice = advice_on_parts(source) if one.files and one.task is None else ""
            return f"it would wait for {one.source} to {_EXPECTED[one.when]}, which {_end_as_verb(end)}{advice}"
    return ""


def _end_as_verb(end: str) -> str:
    """Returns the end of an awaited job or task as the predicate of a sentence, such as `timed out`."""
    return "does not exist" if end == ABSENT else STATES[end].verb


def begin(state: ClusterState, job: Job, at: float) -> Steps[None]:
    """Lets a new job wait for what its spec names; what has ended already counts at once. Settle it afterwards."""
    if job.spec.after:
        job.wait_for(job.spec.after)
        yield from watch(state, job, at)
    if job.spec.sources:
        yield from add_sources(state, job, job.spec.sources, 0, at)


def watch(state: ClusterState, job: Job, at: float) -> Steps[None]:
    """Indexes a job's unmet dependencies, and applies those that have ended already. The caller settles the job."""
    has_taken_tasks = _take_tasks(state, job)
    yield from _watch(state, job, at)
    if has_taken_tasks:
        yield from pass_on_tasks(state, job, at)


def seeks_partners(jobs: Mapping[int, Job], job: Job) -> bool:
    """Returns whether a job waits for the leader to compare names, all of which are known by now."""
    if job.pairs is not None or not job.blocked or job.held or job.suspension:
        return False
    if lacks_tasks(job.spec) and job.spec.each_file and job.spec.each_file.pattern:
        return False
    return not any(lacks_tasks(jobs[one.job].spec) for one in job.spec.after if one.by_name)


def _take_tasks(state: ClusterState, job: Job) -> bool:
    """Gives a follower the tasks of the job that it follows by index, and returns whether it did.

    Old rule: only 0.7 has made such followers. Later ones get their tasks with `PairTasks`.
    """
    giver = giver_of(job.spec) if job.awaits_tasks and job.pairs is not None else None
    source = state.jobs[giver.job].spec if giver is not None and giver.each else None
    if source is None or source.arguments is None:
        return False
    job.take_tasks(source.count, source.arguments)
    # Other jobs that it follows may have ended while it had only its first task.
    job.unmet = dict.fromkeys(one for one in job.spec.after if one.each or one in job.unmet)
    return True


def pass_on_tasks(state: ClusterState, job: Job, at: float) -> Steps[None]:
    """Gives the tasks that a job has just got to those that follow it task by task, and in turn to their followers.

    That cannot wait for another log command: a follower's first task stands for all, and would share the fate of the
    first task here.
    """
    givers = [job]
    for giver in givers:
        for waiter in sorted(state.dependents.each.get(giver.id, ())):
            follower = state.jobs[waiter]
            if _take_tasks(state, follower):
                yield from _watch(state, follower, at)
                givers.append(follower)
            yield
    for follower in givers[1:]:
        yield from settle_in_steps(state, follower, at)


def _watch(state: ClusterState, job: Job, at: float) -> Steps[None]:
    after = tuple(job.unmet)
    state.dependents.add(job, {one.job: len(state.jobs[one.job].finished_order) for one in after})
    for one in after:
        if job.cancelled:
            return
        source = state.jobs[one.job]
        if one.each:
            yield from _apply_tasks(state, job, one, source, 0, at)
        if end_of(source, one.task):
            yield from _apply_end(state, job, one, source, at)


def settle(state: ClusterState, job: Job, at: float) -> None:
    """Updates all that derives from a job after a change: its end, the indexes, and the jobs that wait for it.

    This cannot pause. If tasks or the job may have ended, use `settle_in_steps`.
    """
    state.settle_alone(job, at)
    if job.id in state.dependents:
        at_once(_follow(state, job, at))


def settle_in_steps(state: ClusterState, job: Job, at: float) -> Steps[None]:
    """Settles a changed job and its dependents in steps, since one end may release or cancel any number of tasks."""
    if job.spec.pilots_of and job.queued and not job.open:
        yield from job.dismiss_waiting(at)
    state.settle_alone(job, at)
    if job.id in state.dependents:
        yield from _follow(state, job, at)


def _follow(state: ClusterState, job: Job, at: float) -> Steps[None]:
    """Releases or cancels the dependents of a changed job, and in turn those of any job that ends thereby.

    It uses a queue instead of recursion, since chains of jobs may be longer than the interpreter's stack.
    """
    changed = [job]
    for source in changed:
        told = yield from _follow_tasks(state, source, at)
        told |= yield from _follow_end(state, source, at)
        told |= yield from follow_results(state, source, at)
        for waiter in told:
            state.settle_alone(state.jobs[waiter], at)
            if waiter in state.dependents:
                changed.append(state.jobs[waiter])
            yield
        yield


def _follow_tasks(state: ClusterState, source: Job, at: float) -> Steps[dict[int, None]]:
    """Updates the jobs that wait for tasks of the source; returns those that an ended task may have changed."""
    waiting = state.dependents
    seen = waiting.seen.get(source.id)
    if seen is None or seen == len(source.finished_order):
        return {}
    waiting.seen[source.id] = len(source.finished_order)
    waiters = waiting.each.get(source.id, {})
    # Sorted, because after a retry the index has another order than on a restored replica.
    told = dict.fromkeys(sorted(waiters))
    for waiter in told:
        yield from _apply_tasks(state, state.jobs[waiter], waiters[waiter], source, seen, at)
        yield
    if source.id in waiting.single:
        for ended in source.finished_order.ended_since(seen, range(source.first, source.first + source.total)):
            told |= yield from _follow_single(state, source, ended, at)
            yield
    return told


def _follow_single(state: ClusterState, source: Job, tasks: list[int], at: float) -> Steps[dict[int, None]]:
    """Meets the dependency of, or cancels, each job that waits for one of these ended tasks.

    Returns those jobs' ids.
    """
    told: dict[int, None] = {}
    by_task = state.dependents.single.get(source.id, {})
    for task in tasks:
        if task in by_task and end_of(source, task):
            for waiter, one in sorted(by_task[task].items()):
                told[waiter] = None
                if not state.jobs[waiter].cancelled:
                    yield from _apply_end(state, state.jobs[waiter], one, source, at)
                yield
    return told


def _follow_end(state: ClusterState, source: Job, at: float) -> Steps[dict[int, None]]:
    """If `source` has ended, meets the dependency of, or cancels, each job that waits for it.

    Returns those jobs' ids.
    """
    if not source.is_final:
        return {}
    each, whole = state.dependents.each.get(source.id, ()), state.dependents.whole.get(source.id, ())
    told = dict.fromkeys(sorted(each) + sorted(whole))
    for waiter in told:
        job = state.jobs[waiter]
        for one in state.dependents.between(source, job):
            if not job.cancelled:
                yield from _apply_end(state, job, one, source, at)
        yield
    return told | (yield from _follow_single(state, source, sorted(state.dependents.single.get(source.id, ())), at))


def _apply_tasks(state: ClusterState, job: Job, one: Dependency, source: Job, seen: int, at: float) -> Steps[None]:
    """Applies the source's completions after the first `seen` to the tasks whose partners they are: each has its
    dependency met, or is cancelled. One that waits for the success of a task that was cut short ends like it.
    """
    if not job.blocked or job.pairs is None:
        return
    bit, expected = _bit(job, one), _EXPECTED[one.when]
    cancelled = CancelledTasks(state, job, at, f"waited for tasks of job {source.id} to {expected}")
    need = UnmetNeed("same_task", source.id)
    for decided in _decided_tasks(job, one, source, seen):
        for (code, partner), alike in groupby(decided, lambda task: (task[1], task[2])):
            positions, task = [position for position, _, _ in alike], _task_text(source, partner)
            if code in CUT_SHORT_CODES and one.when == "ok":
                _cut_short_with(state, job, positions, code, at, f"{task} {STATES[WORDS[code]].verb}", need)
            elif WORDS[code] in _MEETS[one.when]:
                for position in positions:
                    job.met_by_task(position, bit)
            else:
                cancelled.cancel(positions, f"waited for {task} to {expected}; it {STATES[WORDS[code]].verb}", need)
        yield
    cancelled.add_events()


def _task_text(job: Job, index: str) -> str:
    return f"task {job.id}.{index}"


def _decided_tasks(job: Job, one: Dependency, source: Job, seen: int) -> Iterator[list[tuple[int, int, str]]]:
    """Yields, in batches, the waiting tasks whose fate the source's completions after the first `seen` decide.

    Each is its position, and the state and the index of the partner that decides. Apply a batch before the next.
    """
    bit, pairs = _bit(job, one), (job.pairs or {}).get(source.id)
    if pairs is None:
        for ended in source.finished_order.ended_since(seen, range(job.first, job.first + job.total)):
            waiting = [index for index in ended if job.masks[index - job.first] & bit]
            yield [(index - job.first, source.states[index - source.first], OWN_INDEX) for index in waiting]
        return
    states, first = source.states, source.first
    for ended in source.finished_order.ended_since(seen, range(first, first + source.total)):
        for links in batches((index - first, waiter) for index in ended for waiter in pairs.waiters_of(index - first)):
            deciders: dict[int, int] = {}
            for partner, position in links:
                if position in deciders or not job.masks[position] & bit:
                    continue
                if one.when == "ok" and WORDS[states[partner]] not in _MEETS["ok"]:
                    deciders[position] = partner
                elif pairs.have_ended(position, states):
                    deciders[position] = min(pairs.partners_of(position), key=lambda at: _RANKS[one.when][states[at]])
            yield [(position, states[partner], str(first + partner)) for position, partner in deciders.items()]
        yield []


def _cut_short_with(
    state: ClusterState, job: Job, positions: list[int], code: int, at: float, reason: str, need: UnmetNeed
) -> None:
    """Ends blocked tasks in the state of their sources: they might fail for want of what those never wrote."""
    job.cut_short_blocked(positions, code, at, reason, need)
    refs = tuple((job.id, job.first + position, 0) for position in positions)
    state.events.add("task.finished", at, refs=refs, words=bytes([code]) * len(refs))


def _apply_end(state: ClusterState, job: Job, one: Dependency, source: Job, at: float) -> Steps[None]:
    """Applies the end of the source, or of its awaited task, to a dependent job: meets the dependency, or cancels."""
    is_unpaired = one.each and job.pairs is None
    if is_unpaired and not (one.by_name and lacks_tasks(source.spec)):
        return  # It stays unmet until the names have been compared.
    if is_unpaired or (one.each and one.gives_tasks and job.awaits_tasks):
        reason = f"was to have the tasks of job {source.id}, which has ended before its files were found"
        yield from state.cancel_in_steps(job, at, reason=reason, need=UnmetNeed("job", source.id))
        return
    if one.each:
        bit = _bit(job, one)
        cancelled = CancelledTasks(state, job, at, f"waited for tasks that job {source.id} does not have")
        for blocked in batches(job.positions_of(BLOCKED)):  # what still waits has no counterpart there
            waiting = [position for position in blocked if job.masks[position] & bit]
            reason = f"waited for task {source.id}.{OWN_INDEX}; there is none"
            cancelled.cancel(waiting, reason, UnmetNeed("absent_task", source.id))
            yield
        cancelled.add_events()
    elif (end := end_of(source, one.task)) not in _MEETS[one.when]:
        reason = f"waited for {one.source} to {_EXPECTED[one.when]}; it {_end_as_verb(end)}"
        if one.files and one.task is None and not state.replays_before(6):  # Old rule: the reason has no advice.
            reason += advice_on_parts(source)
        yield from state.cancel_in_steps(job, at, reason=reason, need=UnmetNeed("job", source.id))
        return
    elif one.is_on_whole_job and not (yield from choose_or_end(state, job, source, at)):
        return
    elif one.checkpoint:
        try:
            inherit(job, one, source, marks_origin=not state.replays_before(7))  # Old rule: versions have no origin.
        except NoCheckpoint as error:
            reason = f"was to start from a checkpoint, but {error}"
            yield from state.cancel_in_steps(job, at, reason=reason, need=UnmetNeed("job", source.id))
            return
    state.dependents.remove(one, job.id)
    job.met(one)


def _bit(job: Job, one: Dependency) -> int:
    """Returns the bit that stands for a task-by-task dependency in `Job.masks`."""
    return 1 << [(other.job, other.each) for other in job.spec.after if other.each].index((one.job, True))


def waiting_for(job: Job) -> str:
    """Returns in one line what a job that waits for others waits for; empty if for nothing."""
    if not job.unmet and job.pairs is None:
        return "waits until its tasks are paired with those of the jobs that it follows"
    if not job.unmet:
        return (
            "waits until its files are found, for which a host may have to gather them"
            if job.awaits_tasks
            else awaited_results(job)
        )
    names = [f"{_tasks_of(one)}{one.source} to {_EXPECTED[one.when]}" for one in islice(job.unmet, _NAMED)]
    more = len(job.unmet) - _NAMED
    return f"waits for {', '.join(names)}{f' and {more} more' if more > 0 else ''}"


def _tasks_of(one: Dependency) -> str:
    return "each task's partners in " if one.by_name else "each task of equal index of " if one.each else ""


def check_dependencies(state: ClusterState, must: Callable[[bool, str], None]) -> None:
    """Checks that the index is what the jobs say, and that only those wait that have something to wait for."""
    check_sources(state, must)
    derived = Dependents()
    for job in state.jobs.values():
        name, blocked = f"job {job.id}", job.states.count(BLOCKED)
        must(not job.unmet or not (job.is_final or job.cancelled), f"{name}: over, and waits for {job.unmet}")
        must(blocked == job.blocked, f"{name}: {blocked} tasks are blocked, it says {job.blocked}")
        late = [position for position in job.delayed if job.states[position] != BLOCKED]
        must(not late, f"{name}: positions {late} are to be tried again later, and are not blocked")
        # Members of gangs wait for each other, and `check_sources` looks at tasks that wait for results.
        tied = 0 if job.request.gang or job.sources else blocked - len(job.delayed)
        must(not tied or any(one.each for one in job.unmet), f"{name}: {tied} tasks wait for nothing")
        must(not job.running or not job.waits_for_jobs, f"{name}: waits for jobs and runs")
        must(not job.awaits_tasks or job.queued == job.total == 1, f"{name}: has tasks, and waits for them")
        must(not tied or len(job.masks) == job.total, f"{name}: {len(job.masks)} masks of {job.total} tasks")
        for position, mask in enumerate(job.masks):
            waits = job.states[position] == BLOCKED and position not in job.delayed
            must((mask != 0) == waits, f"{name}: position {position} has mask {mask}")
        for one in job.unmet:
            source = state.jobs.get(one.job)
            is_due = source is not None and (not end_of(source, one.task) or (one.each and job.pairs is None))
            must(is_due, f"{name}: waits for {one.source}, which is over")
        must(job.pairs is not None or job.blocked + job.done.ended == job.total, f"{name}: starts without partners")
        derived.add(job, {one.job: len(state.jobs[one.job].finished_order) for one in job.unmet})
    must(derived.whole == state.dependents.whole, "the index of jobs that are waited for is not what the jobs say")
    must(derived.each == state.dependents.each, "the index of tasks that are waited for is not what the jobs say")
    must(derived.single == state.dependents.single, "the index of single awaited tasks is not what the jobs say")
    must(derived.seen == state.dependents.seen, "completions were missed by those that wait for them")
