"""Checks the rules that tie the parts of the state together. [pure]

Run after every unit test and simulation step. Checks that look at every task are done for jobs up to
`FULL_CHECK_TASKS`; larger ones are checked by counting bytes.
"""

from __future__ import annotations

from collections import Counter
from itertools import islice
from math import inf

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Attempt, Job
from depalma.master.state.queue.concurrency_limits import Gate, tags_of
from depalma.master.state.queue.dependencies import check_dependencies
from depalma.master.state.queue.eligibility import may_start, no_host_has_python
from depalma.master.state.queue.gangs import check_gangs
from depalma.master.state.queue.quotas import Quotas
from depalma.master.state.queue.ready_jobs import JobClass, JobQueue
from depalma.master.state.queue.resource_requests import GPUS, ResourceRequest, held
from depalma.master.state.queue.storage_holds import hold_of, resuming_positions
from depalma.master.state.task_states import ASSIGNED, BLOCKED, FINAL_CODES, QUEUED, RUNNING, WORDS
from depalma.model import AttemptRef
from depalma.model.machines.gpu_fractions import WHOLE

FULL_CHECK_TASKS = 5000
_CHECKED_RECORDS = 1000


class BrokenInvariant(AssertionError):
    """The state contradicts itself; the message names the rule and the job or host."""


def check_invariants(state: ClusterState) -> None:
    """Checks everything. Errors: BrokenInvariant."""
    live: dict[str, dict[AttemptRef, Attempt]] = {name: {} for name in state.hosts}
    ready = 0
    for job_id, job in state.jobs.items():
        _must(job.id == job_id < state.next_job, f"job {job_id}: its id is {job.id}, the next is {state.next_job}")
        _check_job(job)
        _check_running(state, job, live)
        _must(job.ready == job.wants_host, f"job {job_id}: ready {job.ready}, wants a host {job.wants_host}")
        _must(0 <= job.code_index <= state.code_index, f"job {job_id}: code index {job.code_index} is not in the log")
        ready += job.ready
    _must(list(state.jobs) == sorted(state.jobs), "jobs are not in order of id")
    _check_ready(state, ready)
    _check_counts(state)
    check_dependencies(state, _must)
    _check_schedules(state)
    for name, data_set in state.data_sets.items():
        _must(name == data_set.name and data_set.version > 0, f"data set {name} has another name, or no version")
    back = state.removed.intersection(state.hosts)
    _must(not back, f"hosts {sorted(back)} are there and removed")
    for key, invitation in state.invitations.items():
        _must(invitation.secret_hash == key, f"invitation {key} has the secret {invitation.secret_hash}")
    for host in state.hosts.values():
        _check_host(state, host, live[host.name])
    for place, entry in enumerate(state.code, 1):
        _must(entry.index == place, f"code entry {place}: its index is {entry.index}")
    _check_events(state)
    _check_webhooks(state)


def _must(holds: bool, message: str) -> None:
    if not holds:
        raise BrokenInvariant(message)


def _check_job(job: Job) -> None:
    """Checks that a job's counters, queue cursor and flags agree with the state bytes of its tasks."""
    name, states = f"job {job.id}", job.states
    queued = states.count(QUEUED) + states.count(BLOCKED)
    live = states.count(ASSIGNED) + states.count(RUNNING)
    _must(queued == job.queued, f"{name}: {queued} tasks are queued, {job.queued} by arithmetic")
    _must(live == len(job.running), f"{name}: {live} tasks live, {len(job.running)} attempts")
    for code in range(len(WORDS)):
        counted = states.count(code) if code in FINAL_CODES else 0
        _must(counted == job.tally[code], f"{name}: {counted} tasks {WORDS[code]}, tally says {job.tally[code]}")
    _must(sum(job.tally) == job.done.ended, f"{name}: {sum(job.tally)} tasks are final, {job.done.ended} completions")
    below = states.count(QUEUED, 0, job.cursor)
    _must(below == len(job.requeued), f"{name}: {below} queued below the cursor, {len(job.requeued)} in the list")
    _must(job.requeued == sorted(set(job.requeued)), f"{name}: requeued is not sorted and distinct")
    _must(all(states[position] == QUEUED for position in job.requeued), f"{name}: requeued holds one that is not")
    _must(0 <= job.cursor <= len(states), f"{name}: cursor {job.cursor} of {len(states)}")
    left = bool(queued or live or job.open or job.waits)
    _must(job.is_final != left, f"{name}: final {job.is_final}, with {queued} queued, {live} live, open {job.open}")
    _must(not job.cancelled or (not queued and not job.open), f"{name}: cancelled, yet {queued} queued or open")
    _must(not job.asleep or (not live and not job.cancelled), f"{name}: runs before its time")
    _must(not (job.cancelled or job.is_final) or job.suspension is None, f"{name}: over, and suspended")
    limit = job.spec.max_running
    _must(not limit or live <= limit or job.revision > 0, f"{name}: {live} live, limit {limit}")
    for position, history in job.histories.items():
        _must(0 <= history.failures <= history.last, f"{name}: position {position}: {history.failures} failures")
        _must(0 <= position < len(states), f"{name}: story of position {position}")
    if len(states) <= FULL_CHECK_TASKS:
        _check_tasks(job)
        check_gangs(job, _must)


def _check_tasks(job: Job) -> None:
    """Checks that exactly the finished tasks have a current record of completion, with the right state."""
    final = {job.first + position for position, code in enumerate(job.states) if code in FINAL_CODES}
    order = [index for place, index in enumerate(job.finished_order) if job.done.counts_at(place)]
    _must(len(order) == len(set(order)) and set(order) == final, f"job {job.id}: completions are not the final tasks")
    for index in order:
        record = job.outcome(index)
        _must(record is not None and record.state == job.state_of(index), f"job {job.id}: record of task {index}")


def _check_running(state: ClusterState, job: Job, live: dict[str, dict[AttemptRef, Attempt]]) -> None:
    """Checks a job's live attempts, and collects them in `live` for the checks of their hosts."""
    for index, attempt in job.running.items():
        name = f"task {job.id}.{index}"
        position = index - job.first
        code = job.states[position]
        _must(code in (ASSIGNED, RUNNING), f"{name}: has an attempt and is {WORDS[code]}")
        _must((attempt.started_at is not None) == (code == RUNNING), f"{name}: {WORDS[code]}, {attempt.started_at}")
        history = job.histories.get(position)
        _must(attempt.number == (history.last if history else 0) + 1, f"{name}: attempt {attempt.number}")
        _must(0 < attempt.fence <= state.version, f"{name}: fence {attempt.fence}, version {state.version}")
        _must(attempt.host in live, f"{name}: on unknown host {attempt.host}")
        live[attempt.host][job.id, index, attempt.number] = attempt


def _check_ready(state: ClusterState, ready: int) -> None:
    """Checks that the index of ready jobs is sorted, has no empty part, and holds exactly `ready` jobs."""
    indexed = 0
    for priority, level in state.ready.levels.items():
        _must(bool(level.queues_by_user), f"ready index: priority {priority} is empty")
        numbers = [number for _, number in level.order]
        _must(
            sorted(numbers) == sorted(level.queues_by_user),
            f"ready index: users {numbers}, stands of {level.queues_by_user.keys()}",
        )
        _must(level.order == sorted(level.order), f"ready index: users out of order: {level.order}")
        heads = {queue: head for user_queues in level.queues_by_user.values() for head, queue in user_queues.heads}
        for user_queues in level.queues_by_user.values():
            _must(
                [head for head, _ in user_queues.heads] == sorted(queue.head for _, queue in user_queues.heads),
                "ready index: heads",
            )
        for (request, gates), job_class in level.classes.items():
            _must(bool(job_class.queues), f"ready index: job class {request} is empty")
            for queue in job_class.queues.values():
                _must(
                    heads.pop(queue, 0) == queue.head == queue.jobs.first, f"ready index: head {queue.head} of a queue"
                )
                indexed += _check_queue(state, queue, priority, request, gates)
        _must(not heads, f"ready index: queues in no job class: {heads.values()}")
    _must(indexed == ready == state.ready.jobs, f"ready index holds {indexed} jobs, {ready} are ready")
    _must(state.ready.priorities() == sorted(state.ready.levels, reverse=True), "ready index: priorities")
    _must(state.ready.fed_at.keys() == state.ready.levels.keys(), f"fed: {state.ready.fed_at}")
    classes = [job_class for level in state.ready.levels.values() for job_class in level.classes.values()]
    _must(
        state.ready.preempting == sum(job_class.request.preempts for job_class in classes),
        "ready index: job classes that preempt",
    )
    _check_host_index(state, classes)


def _check_host_index(state: ClusterState, classes: list[JobClass]) -> None:
    """Checks the cached bits of each job class against a direct comparison with every host."""
    state.host_index.begin(state.hosts)
    for job_class in classes:
        bits = state.host_index.of(job_class, state.hosts)
        requests = [
            request._replace(python="") if no_host_has_python(job_class.request, state.hosts.values()) else request
            for request in job_class.request.variants
        ]
        fitting = {
            name for name, host in state.hosts.items() if any(may_start(request, host, inf) for request in requests)
        }
        known = {name for name, number in state.host_index.numbers.items() if bits >> number & 1}
        _must(
            bits.bit_count() == len(known) and known == fitting,
            f"{job_class.request} fits {fitting}, known are {known}",
        )


def _check_queue(
    state: ClusterState, queue: JobQueue, priority: int, request: ResourceRequest, gates: tuple[Gate, ...]
) -> int:
    """Checks that a queue's jobs are ready, belong there and are in order. Returns their number."""
    previous = 0
    for number in queue.jobs:
        job = state.jobs.get(number)
        _must(job is not None and job.ready and job.queue is queue, f"ready index: job {number} is not of its line")
        if job is not None:
            found = job.spec.priority, job.request, state.limits.gates(job, state.quotas.most), job.spec.user
            _must(found == (priority, request, gates, queue.usage.name), f"ready index: job {number} is {found}")
        _must(previous < number, f"ready index: out of order at job {number}")
        previous = number
    _must(previous > 0, f"ready index: an empty line of {queue.usage.name!r}")
    return len(queue.jobs)


def _check_counts(state: ClusterState) -> None:
    """Checks the counters of limits, quotas and shares against a recount of the live attempts."""
    tasks: Counter[str] = Counter()
    slots: dict[str, float] = {}
    gates: Counter[tuple[str, str]] = Counter()
    for job in state.jobs.values():
        live = sum(not attempt.awaits_room for attempt in job.running.values())
        _must(live + job.awaiting_room == len(job.running), f"job {job.id}: {job.awaiting_room} wait for room")
        _must(job.storage_hold == hold_of(job, state.storage_holds), f"job {job.id}: held as {job.storage_hold}")
        _must(not job.resumes_despite_hold or bool(resuming_positions(job)), f"job {job.id}: nothing resumes")
        _must(job.counted == live, f"job {job.id}: {live} live, {job.counted} counted")
        if job.requests_differ:
            _must(sum(count for _, count in job.on_hosts()) == live, f"job {job.id}: {job.on_hosts()} of {live} live")
            known = state.counted_requests.get(job.id, [])
            _must(known == job.on_hosts(), f"job {job.id}: {job.on_hosts()} are on hosts, {known} counted")
        if live:
            tasks[job.spec.user] += live
            slots[job.spec.user] = slots.get(job.spec.user, 0) + sum(
                request.slots * count for request, count in job.on_hosts()
            )
            gates.update({("tag", tag): live for tag in tags_of(job)})
            if job.spec.group:
                gates["group", job.spec.group] += live
    used = Quotas(state.hosts)
    used.most = state.quotas.most
    used.recount(state.jobs.values())
    _must(used.used == state.quotas.used, f"quotas count {state.quotas.used}, there is {used.used}")
    _must(dict(gates) == state.limits.tasks, f"limits count {state.limits.tasks}, there are {dict(gates)}")
    for name, usage in state.shares.by_user.items():
        found = tasks[name], slots.get(name, 0)
        _must(found == (usage.tasks, usage.slots), f"user {name!r}: {found} live, {usage.tasks}, {usage.slots}")
        _must(0 <= usage.units < 1e300, f"user {name!r}: usage {usage.units}")
    _must(tasks.keys() <= state.shares.by_user.keys(), f"users without account: {tasks.keys()}")


def _check_host(state: ClusterState, host: Host, live: dict[AttemptRef, Attempt]) -> None:
    """Checks a host's bookings against `live`, the attempts that the jobs have there, and its state against both."""
    name = f"host {host.name}"
    _must(host.attempts.keys() == live.keys(), f"{name}: attempts {set(host.attempts) ^ set(live)} do not match")
    _must(all(host.attempts[ref] is attempt for ref, attempt in live.items()), f"{name}: two objects for an attempt")
    _must(all(a.incarnation == host.incarnation for a in live.values()), f"{name}: attempt of another incarnation")
    requests = {ref: state.jobs[ref[0]].request_of(attempt) for ref, attempt in live.items()}
    _check_workers(host, requests)
    used = sum(requests[ref].slots for ref in host.holders())
    _must(used == host.used, f"{name}: {used} slots are used, it says {host.used}")
    taken: Counter[str | int] = Counter()
    for worker in host.workers.values():
        taken.update(dict(held(worker.needs, worker.gpus)))
    for ref, attempt in live.items():
        if attempt.worker is None:
            taken.update(dict(held(requests[ref].needs, attempt.gpus)))
        parts = dict(requests[ref].needs).get(GPUS, 0)
        gpus = set(attempt.gpus)
        _must(len(gpus) == len(attempt.gpus) == -(-parts // WHOLE), f"{name}: {ref} has GPUs {attempt.gpus}")
    _must(dict(taken) == host.taken, f"{name}: {dict(taken)} is taken, it says {host.taken}")
    uuids = [card.uuid for card in host.cards]
    _must(len(set(uuids)) == len(uuids), f"{name}: a card has two numbers: {uuids}")
    _must(not any(each.cards.shares for each in requests.values()), f"{name}: an attempt has no part of its card")
    twice = {gpu: parts for gpu, parts in taken.items() if isinstance(gpu, int) and parts > WHOLE}
    _must(not twice, f"{name}: more than all of a GPU is given: {twice}")
    _must(dict(Counter(ref[0] for ref in live)) == host.by_job, f"{name}: attempts by job are {host.by_job}")
    awaiting_room = Counter(ref[0] for ref, attempt in live.items() if attempt.awaits_room)
    _must(awaiting_room == host.awaiting_room, f"{name}: {host.awaiting_room} wait for room")
    _must(not live or host.state in ("up", "suspect"), f"{name}: {host.state} with {len(live)} attempts")
    over = host.incarnation in host.over
    _must(over == (host.state == "lost"), f"{name}: {host.state}, incarnation over: {over}")
    drain = host.drain
    is_consistent = drain is None or (drain.done_at is None) == bool(live or drain.awaits_copies)
    _must(is_consistent, f"{name}: drain {drain} with {len(live)} attempts")
    _must(not host.removing or bool(live), f"{name}: is being removed with nothing to wait for")
    _must((host.state == "down") == (not host.incarnation), f"{name}: {host.state} as {host.incarnation!r}")
    _must(0 <= host.code_index <= state.code_index, f"{name}: code index {host.code_index} is not in the log")
    _must(host.presence is None or bool(host.presence.reason), f"{name}: its owner is there for no reason")
    lag = host.lag
    _must(lag is None or host.code_index < lag.index <= state.code_index, f"{name}: lags as {lag}")


def _check_workers(host: Host, requests: dict[AttemptRef, ResourceRequest]) -> None:
    """Checks that a host's kept workers and its attempts name each other, and agree on the resources that they hold."""
    calls = {ref: attempt.worker for ref, attempt in host.attempts.items() if attempt.worker is not None}
    listed = {ref: name for name, worker in host.workers.items() for ref in worker.calls}
    _must(calls == listed, f"host {host.name}: the calls of its workers are {calls}, they say {listed}")
    _must(not host.workers or host.state in ("up", "suspect"), f"host {host.name}: {host.state} with workers")
    for ref, name in calls.items():
        worker = host.workers[name]
        fits = (worker.needs, worker.gpus) == (requests[ref].needs, host.attempts[ref].gpus)
        _must(fits and not worker.retiring, f"host {host.name}: {ref} is a call of {worker}")


def _check_events(state: ClusterState) -> None:
    """Checks that the latest events are numbered without gaps, except before a restore."""
    expected = state.events.next_index
    may_skip = False
    for record in islice(reversed(state.events.records), _CHECKED_RECORDS):
        _must(may_skip or record.first + record.count == expected, f"events: a gap before {expected}")
        may_skip = record.kind == "cluster.restored"  # the one event before which numbers are missing
        _must(len(record.words) in (0, len(record.refs)), f"events: {record.first} has words for other tasks")
        expected = record.first


def _check_webhooks(state: ClusterState) -> None:
    """Checks that each webhook's delivery cursor and outbox agree, and that no event is waiting to be sorted in."""
    webhooks = state.webhooks
    _must((state.events.fresh is not None) == bool(webhooks.by_name), "events are kept for webhooks, or not, wrongly")
    _must(not state.events.fresh, f"{len(state.events.fresh or ())} events are in no outbox yet")
    _must(list(webhooks.by_name) == list(webhooks.outboxes), "webhooks and outboxes differ")
    for name, webhook in webhooks.by_name.items():
        outbox = webhooks.outboxes[name]
        _must(0 <= webhook.delivered <= webhook.last, f"webhook {name}: {webhook.delivered} of {webhook.last}")
        _must(webhook.epoch <= state.version, f"webhook {name}: epoch {webhook.epoch}, version {state.version}")
        _must((webhook.failing_since is None) == (not webhook.error), f"webhook {name}: fails, or not: {webhook.error}")
        count = sum(entry.record.count for entry in outbox.entries)
        _must(count == outbox.count, f"webhook {name}: {count} ids are kept, it says {outbox.count}")
        last = 0
        for entry in outbox.entries:
            _must(entry.first > last, f"webhook {name}: {entry.first} comes after {last}")
            _must(len(entry.numbers) in (0, len(entry.record.refs)), f"webhook {name}: numbers of {entry.first}")
            last = entry.first + entry.record.count - 1
        _must(last <= webhook.last, f"webhook {name}: {last} is kept, the last is {webhook.last}")


def _check_schedules(state: ClusterState) -> None:
    """Checks the invariants of all schedules."""
    for name, schedule in state.schedules.items():
        _must(schedule.name == name, f"schedule {name}: its name is {schedule.name}")
        _must(schedule.last_at is None or schedule.last_at < schedule.next_at, f"schedule {name}: goes back in time")
        _must(schedule.last_job < state.next_job, f"schedule {name}: job {schedule.last_job} is not there yet")
        _must((schedule.runs > 0) == (schedule.last_job > 0), f"schedule {name}: {schedule.runs} runs")
