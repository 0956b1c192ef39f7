"""Commands that give tasks to hosts, and the one that says that they run. [pure]

`AssignTasks` and `StartTasks` are many small guarded writes in one: each is accepted or refused on its own. They are
most of the log, with `FinishTasks`; so what is the same for a whole job is looked at once for neighbouring tasks of it,
and a job is settled once a command. `AssignGang` gives a whole gang to hosts, or nothing of it.
"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import (
    Applied,
    AssignGang,
    AssignOutcome,
    AssignTasks,
    FinishOutcome,
    LogCommandRejected,
    StartTasks,
)
from depalma.master.state.event_log import Detail
from depalma.master.state.handlers.host_lifecycle import unknown_host
from depalma.master.state.handlers.kept_workers import join_worker, open_worker
from depalma.master.state.handlers.table import handler
from depalma.master.state.hosts import Host
from depalma.master.state.job_record import GangRun
from depalma.master.state.jobs import Attempt, Job
from depalma.master.state.queue.dependencies import settle
from depalma.master.state.queue.eligibility import SOFTWARE, misfit
from depalma.master.state.queue.gangs import gang_of, members
from depalma.master.state.queue.gpus import without
from depalma.master.state.queue.quotas import holders_of
from depalma.master.state.queue.resource_requests import ResourceRequest
from depalma.master.state.task_states import ASSIGNED, QUEUED
from depalma.model import MAX_TASKS, AttemptRef
from depalma.upgrades.old_agents import was_too_old_to_run

#: Longest reason that is kept of a placement.
_MAX_REASON = 300
_NO_REQUEST = ResourceRequest("", "", 0, 0)


def _assign_tasks(state: ClusterState, command: AssignTasks) -> Applied | LogCommandRejected:
    """Gives the tasks to the host, each if it is still queued, next in attempts, and allowed there."""
    if command.term < state.term:
        return _stale_term(state, command.term)
    fence = state.version
    refusal = _host_refusal(state, command.host, command.incarnation)
    if refusal:
        return Applied(AssignOutcome((), fence, tuple((ref, refusal) for ref in command.tasks)), state.version)
    host = state.hosts[command.host]
    state.term = command.term
    accepted, refused = _assign_all(state, host, command, fence)
    if accepted:
        detail: Detail = {"reason": command.reason[:_MAX_REASON], "fence": fence}
        state.events.add("task.assigned", command.at, host=host.name, refs=accepted, detail=detail)
        state.changes.hosts.add(host.name)
    return Applied(AssignOutcome(accepted, fence, refused), state.version)


def _host_refusal(state: ClusterState, name: str, incarnation: str) -> str:
    """Returns the refusal code if this incarnation of the host's agent may get no task now; else an empty string."""
    host = state.hosts.get(name)
    if host is None:
        return "unknown_host"
    if host.incarnation != incarnation:
        return "stale_incarnation"
    if host.state != "up":
        return "host_not_up"
    if host.presence is not None:
        return "host_owner"
    return "" if host.takes_work else "host_draining"


def _assign_all(
    state: ClusterState, host: Host, command: AssignTasks, fence: int
) -> tuple[tuple[AttemptRef, ...], tuple[tuple[AttemptRef, str], ...]]:
    """Assigns each task that passes the checks. Returns the accepted attempts, and the refused ones with
    their codes."""
    accepted: list[AttemptRef] = []
    refused: list[tuple[AttemptRef, str]] = []
    touched: dict[int, Job] = {}
    name, incarnation, at, reason = host.name, host.incarnation, command.at, command.reason[:_MAX_REASON]
    alternative = command.alternative
    job: Job | None = None
    limited = state.limits.are_set or bool(state.quotas)
    job_id, room = -1, 0
    request = _NO_REQUEST
    barred = "unknown_job"
    wanted = dict(zip(command.tasks, command.gpus, strict=False)) if command.gpus else None
    for ref in command.tasks:
        if ref[0] != job_id:
            job_id = ref[0]
            if job is not None and (limited or job.spec.tags or job.spec.limits):
                # Count the previous job's new tasks first: the next job may be under the same limit.
                state.count(job, at)
            job = state.jobs.get(job_id)
            request = job.request if job is not None else _NO_REQUEST
            if alternative and 0 < alternative <= len(request.alternatives):
                request = request.alternatives[alternative - 1]
            barred, room = _job_terms(state, job, host, request)
            if request.gang:
                barred = "gang"  # all at once or none: see AssignGang
            elif alternative and job is not None and not 0 < alternative <= len(job.request.alternatives):
                barred = "unknown_alternative"
        problem = barred or ("job_limit" if room <= 0 else "")
        if problem or job is None:
            refused.append((ref, problem))
            continue
        index, number = ref[1], ref[2]
        problem = _task_problem(job, index, number)
        if problem:
            refused.append((ref, problem))
            continue
        attempt = Attempt(number, name, incarnation, at, None, fence, reason, (), alternative or job.request_number)
        if command.worker is not None:
            if not join_worker(host, command.worker, job, attempt):
                refused.append((ref, "no_worker"))
                continue
        elif request.needs:
            if not host.has_room(request, host.taken):
                refused.append((ref, "no_room"))
                continue
            own = wanted.get(ref, ()) if wanted is not None else ()
            gpus = host.choose_gpus(request, host.taken, command.avoid, own)
            if gpus is None:
                refused.append((ref, "no_room"))
                continue
            attempt.gpus, attempt.gpu_parts = gpus, host.gpu_parts(request, gpus)
            if request.pool:
                open_worker(state, host, job, ref, attempt)
        job.assign(index, attempt)
        host.put(ref, attempt, request)
        room -= 1
        touched[job_id] = job
        accepted.append(ref)
    for job in touched.values():
        settle(state, job, at)
    return tuple(accepted), tuple(refused)


def _job_terms(state: ClusterState, job: Job | None, host: Host, request: ResourceRequest) -> tuple[str, int]:
    """Returns a refusal code (empty if the job may run on the host) and how many tasks its limits and quotas admit."""
    if job is None:
        return "unknown_job", 0
    if job.held:
        return "held", 0
    if job.suspension is not None:
        return "suspended", 0
    if job.waits:
        return "blocked", 0
    if job.cancelled:
        return "cancelled", 0
    if job.waits_for_storage:
        return "storage", 0
    if job.code_index > host.code_index:
        return "code_lag", 0
    # Free slots are not checked, since the leader may queue tasks ahead; only a task too large for the whole host is
    # refused. Nor is the Python version: logs contain assignments to hosts with another one.
    is_too_old = 0 < host.agent_release < state.log_release  # A replay goes by the release that has made the entry.
    if state.replays_before(7):  # Old rule: any agent gets the jobs that it can read.
        is_too_old = was_too_old_to_run(host.agent_release, job.spec, is_changed=job.revision > 0)
    if is_too_old or misfit(request, host, host.slots or request.slots, ignored=SOFTWARE):
        return "constraint", 0
    limit = job.spec.max_running
    room = limit - len(job.running) if limit else MAX_TASKS
    if job.spec.limits or state.limits.are_set:
        room = min(room, state.limits.room_of(job, state.shares.usage(job.spec.user)))
    if state.quotas:
        largest = request.sized(host.gpu_parts(request, host.offered_gpus))
        room = min(room, state.quotas.room(holders_of(job), largest))
    return "", room


def _task_problem(job: Job, index: int, number: int) -> str:
    """Returns the refusal code unless the task is queued and `number` is its next attempt; else an empty string."""
    position = index - job.first
    states = job.states
    if not 0 <= position < len(states):
        return "unknown_task"
    if states[position] != QUEUED:
        return "not_queued"
    if job.keys is not None and not job.keys.has_key(position):
        return "not_compared"
    history = job.histories.get(position) if job.histories else None
    return "" if number == (history.last + 1 if history else 1) else "stale_attempt"


def _assign_gang(state: ClusterState, command: AssignGang) -> Applied | LogCommandRejected:
    """Assigns every member of a gang to its host, or none if any member is refused."""
    if command.term < state.term:
        return _stale_term(state, command.term)
    refs = [ref for _, _, given in command.parts for ref in given]
    refusal = _gang_refusal(state, command, refs)
    if refusal:
        return Applied(AssignOutcome((), state.version, tuple((ref, refusal) for ref in refs)), state.version)
    state.term = command.term
    job = state.jobs[refs[0][0]]
    fence, at, reason = state.version, command.at, command.reason[:_MAX_REASON]
    for name, incarnation, given in command.parts:
        host = state.hosts[name]
        for ref, gpus in zip(given, _gpus_of_members(job, host, command, len(given)) or (), strict=True):
            attempt = Attempt(ref[2], name, incarnation, at, None, fence, reason, gpus, job.request_number)
            attempt.gpu_parts = host.gpu_parts(job.request, gpus)
            job.assign(ref[1], attempt)
            host.put(ref, attempt, job.request)
        state.events.add("task.assigned", at, host=name, refs=given, detail={"reason": reason, "fence": fence})
        state.changes.hosts.add(name)
    hosts = {ref[1]: name for name, _, given in command.parts for ref in given}
    job.gangs[gang_of(job, refs[0][1])] = GangRun(tuple(hosts[index] for index in sorted(hosts)), len(refs))
    settle(state, job, at)
    return Applied(AssignOutcome(tuple(refs), fence), state.version)


def _gang_refusal(state: ClusterState, command: AssignGang, refs: list[AttemptRef]) -> str:
    """Returns the refusal code unless `refs` are exactly one queued gang that its hosts can take; else empty."""
    job = state.jobs.get(refs[0][0]) if refs else None
    if job is None:
        return "unknown_job"
    if not job.request.gang or any(ref[0] != job.id for ref in refs):
        return "not_a_gang"
    problem = next(filter(None, (_task_problem(job, ref[1], ref[2]) for ref in refs)), "")
    if problem:
        return problem
    positions = sorted(ref[1] - job.first for ref in refs)
    if positions != list(members(job, gang_of(job, refs[0][1]))):
        return "not_a_gang"
    if len({name for name, _, _ in command.parts}) < len(command.parts):
        return "host_twice"
    if job.spec.hosts and any(len(given) > 1 for _, _, given in command.parts):
        return "host_twice"
    return next(filter(None, (_part_refusal(state, job, command, *part, len(refs)) for part in command.parts)), "")


def _part_refusal(
    state: ClusterState,
    job: Job,
    command: AssignGang,
    name: str,
    incarnation: str,
    given: tuple[AttemptRef, ...],
    size: int,
) -> str:
    """Returns the refusal code if a host cannot take its members of a gang of `size`; else an empty string."""
    refusal = _host_refusal(state, name, incarnation)
    if refusal:
        return refusal
    host = state.hosts[name]
    barred, room = _job_terms(state, job, host, job.request)
    if barred:
        return barred
    if room < size:
        return "job_limit"
    taken = without(host.taken, command.avoid.get(name, ()))
    fits = all(host.free(job.request, need, taken) >= number * len(given) for need, number in job.request.needs)
    return "" if fits and _gpus_of_members(job, host, command, len(given)) is not None else "no_room"


def _gpus_of_members(job: Job, host: Host, command: AssignGang, members: int) -> list[tuple[int, ...]] | None:
    """Returns the GPUs of each of so many members on a host; None if one cannot have its own."""
    taken = without(host.taken, command.avoid.get(host.name, ()))
    wanted = command.gpus.get(host.name, ())
    chosen: list[tuple[int, ...]] = []
    for place in range(members):
        gpus = host.choose_gpus(job.request, taken, wanted=wanted[place] if place < len(wanted) else ())
        if gpus is None:
            return None
        for name, number in host.held_with(job.request, gpus):
            taken[name] = taken.get(name, 0) + number
        chosen.append(gpus)
    return chosen


@handler
def assign(state: ClusterState, command: AssignTasks | AssignGang) -> Applied | LogCommandRejected:
    """Applies an assignment. A `nested` one does not count the tasks that wait for their own children.

    Otherwise parents could use up a limit or a quota, and wait for ever for children that it keeps from starting.
    """
    waiting = state.nested.waiting(state.jobs, state.hosts) if command.nested else ()

    def count(sign: int) -> None:
        """Takes the waiting parents out of the counts of limits and quotas (`sign` -1), or puts them back (1)."""
        for task in waiting:
            state.shares.usage(task.job.spec.user).tasks += sign
            state.limits.count(task.job, sign)
            state.quotas.count(task.job, _NO_REQUEST._replace(slots=task.slots), sign)

    count(-1)
    outcome = _assign_tasks(state, command) if isinstance(command, AssignTasks) else _assign_gang(state, command)
    count(1)
    return outcome


def _stale_term(state: ClusterState, term: int) -> LogCommandRejected:
    """Returns the refusal of an assignment that was planned by a leader who has since been replaced."""
    return LogCommandRejected("stale_term", f"assigned by a leader of term {term}, term {state.term} has begun")


@handler
def start_tasks(state: ClusterState, command: StartTasks) -> Applied | LogCommandRejected:
    """Marks assigned attempts as running. Those that are not live on this incarnation of the host are answered as
    stale.
    """
    host = state.hosts.get(command.host)
    if host is None:
        return unknown_host(command.host)
    live = host.attempts if host.incarnation == command.incarnation else {}
    recorded: list[AttemptRef] = []
    started: list[AttemptRef] = []
    stale: list[AttemptRef] = []
    for job_id, index, number, started_at in command.tasks:
        ref = (job_id, index, number)
        attempt = live.get(ref)
        if attempt is None:
            stale.append(ref)
            continue
        recorded.append(ref)
        job = state.jobs[job_id]
        if job.states[index - job.first] == ASSIGNED:
            job.start(index, attempt, started_at)
            state.changes.jobs.add(job_id)
            started.append(ref)
    if started:
        state.events.add("task.started", command.at, host=host.name, refs=tuple(started))
    return Applied(FinishOutcome(tuple(recorded), tuple(stale)), state.version)
