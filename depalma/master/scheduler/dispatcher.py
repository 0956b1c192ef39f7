"""Plans which waiting task goes to which host next. [pure]

Priority is strict over all jobs. Within a priority the user who is furthest behind their fair share comes first
(`scheduler/fair_share.py`), with their oldest job. A job that cannot start reserves what it waits for against the jobs
behind it. The rules of a planning round:

1. A priority that has got nothing for `age_s` gets one task first, so nothing starves.
2. Free slots of all hosts are filled, in order. `scheduler/placement.py` says on which host.
3. Only then are tasks queued ahead on hosts whose slots are taken: tasks of jobs known to be short (`AHEAD_S` at
   most on average), behind slots that short tasks hold, and never more than about `AHEAD_S` of work for each of those
   slots. So a more urgent task that comes later waits no longer than that, and nothing waits behind a long task.
4. A job that could not place all its tasks reserves hosts: one host for a task that needs much (rule 2,
   `scheduler/backfill.py`), all hosts that it could use (rule 3). A job at a limit reserves nothing.
5. The tasks of a gang are placed together, in free slots, or not at all (`scheduler/gangs.py`).
6. A task with alternatives runs as the first of them that has room on some host, in a free slot.
7. The slots of tasks that wait for their own tasks are free, first of all for these (`scheduler/lent_slots.py`).
8. What has just failed is passed over for a while, everywhere or on a host (`scheduler/pauses.py`).
9. A short task may be queued ahead where its large arguments are, despite rule 3 (`scheduler/near_results.py`).
10. Calls go to the kept workers of their pool first; idle ones yield to other jobs (`scheduler/kept_workers.py`).
11. Within a job, a host first gets the calls whose results will meet its own (`scheduler/meeting_calls.py`).

A round costs time in proportion to the tasks placed, plus a fraction of a microsecond for each connected host and for
each job class (`state/queue/ready_jobs.py`) and user that comes first and may not start; of these, a class of gangs
looks at each of its hosts. Each waiting task costs a look too, as do the next calls of a job under rule 11. It does not
depend on the length of the queue.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from copy import copy
from heapq import heapify, heappop, heapreplace
from itertools import chain, filterfalse
from math import inf

from depalma.master.scheduler import kept_workers
from depalma.master.scheduler.backfill import reserve
from depalma.master.scheduler.call_series import series_of
from depalma.master.scheduler.candidates import HostCandidate, HostOffer
from depalma.master.scheduler.data_locality import data_of, hosts_with_workers
from depalma.master.scheduler.fair_share import UNKNOWN_S, FairShare, PriorityQueue, QueueCursor
from depalma.master.scheduler.gangs import could_start, gang_command, hold, room_at
from depalma.master.scheduler.lent_slots import keeping_slots, slots_by_host, waiting_tasks
from depalma.master.scheduler.meeting_calls import MeetingCalls, is_worth_grouping
from depalma.master.scheduler.near_results import BYTES_PER_S, nearer_hosts
from depalma.master.scheduler.pauses import ALL_TASKS, JobPauses
from depalma.master.scheduler.placement import Choice, HostPool, choice
from depalma.master.scheduler.preemption import highest_preempting
from depalma.master.scheduler.stages import in_stages
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AssignGang, AssignTasks, RetireWorkers
from depalma.master.state.jobs import Job
from depalma.master.state.queue.concurrency_limits import tags_of
from depalma.master.state.queue.nested_jobs import WaitingTask, lineage
from depalma.master.state.queue.quotas import holders_of
from depalma.master.state.queue.ready_jobs import AlternativeHosts, JobClass, JobQueue
from depalma.master.state.queue.resource_requests import ResourceRequest
from depalma.master.state.queue.user_shares import UserUsage
from depalma.master.state.steps import Steps, without_pauses
from depalma.model import AttemptRef

__all__ = ["Assignment", "HostOffer", "parts", "plan", "plan_in_steps"]

#: What a round decides.
Assignment = AssignTasks | AssignGang

#: Work that may wait on a host ahead of its slots, in seconds a slot; and the longest mean of a short task.
AHEAD_S = 0.25
#: A host's queue is filled up only when it has shrunk to this part. Otherwise each report would cost a second commit.
REFILL_AT = 2 / 3
#: With more measured jobs than this, `_last_short` would cost more than it saves, and is skipped.
_MANY = 500


def plan_in_steps(
    state: ClusterState,
    hosts: Mapping[str, HostOffer],
    mean_s: Mapping[int, float],
    now: float,
    term: int,
    limit: int,
    *,
    nested: bool = False,
    pauses: Mapping[int, JobPauses] | None = None,
    retirements: list[RetireWorkers] | None = None,
    bytes_per_s: float = BYTES_PER_S,
) -> Steps[list[Assignment]]:
    """Returns the assignments of one round, at most `limit` tasks; changes nothing.

    `hosts`: those that are connected now. `mean_s`: how long tasks of a job take, for jobs where that is known.
    `nested`: the assignments will be marked as `nested`. The state must not change between the steps.
    `retirements` gets the commands by which kept workers yield. `bytes_per_s`: how fast hosts fetch results.
    """
    if not state.ready or limit <= 0:
        return []
    waiting = waiting_tasks(state, hosts)
    if waiting:  # Parents are not queued ahead: all would start, each in the slot that the one before has lent.
        parents = {task.job.id for task in waiting}
        series = {series_of(task.job.spec) for task in waiting} - {None}
        if series:
            parents.update(job for job in mean_s if job in state.jobs and series_of(state.jobs[job].spec) in series)
        mean_s = {job: mean for job, mean in mean_s.items() if job not in parents or mean > AHEAD_S}
    last_short = _last_short(state, mean_s)
    pool = HostPool(state, hosts, slots_by_host(waiting), ahead=last_short is not None)
    if not pool:
        return []
    state.ready.put_in_order()
    planning = _Round(state, pool, mean_s, now, limit)
    planning.pauses = pauses or {}
    planning.bytes_per_s = bytes_per_s
    if waiting:
        yield from planning.serve_waiting(waiting, uncounted=nested)
    yield from planning.run(last_short)
    if retirements is not None and pool.with_workers:
        retirements += kept_workers.retirements(pool, now)
    gangs = (gang_command(*gang, now, term) for gang in pool.gangs)
    return in_stages([*gangs, *pool.commands(now, term)], planning.stages)


plan = without_pauses(plan_in_steps)


def parts(command: Assignment) -> list[tuple[str, tuple[AttemptRef, ...]]]:
    """Returns each host of an assignment with the attempts that the host gets."""
    if isinstance(command, AssignTasks):
        return [(command.host, command.tasks)]
    return [(host, refs) for host, _, refs in command.parts]


def _last_short(state: ClusterState, mean_s: Mapping[int, float]) -> float | None:
    """Returns the lowest priority of a ready job of short tasks, or None if there is no such job.

    This is only an optimisation: nothing below that priority can be queued ahead, so the round can stop there.
    """
    if len(mean_s) > _MANY:
        return -inf
    jobs = (state.jobs.get(job) for job, mean in mean_s.items() if mean <= AHEAD_S)
    return min((job.spec.priority for job in jobs if job is not None and job.ready), default=None)


class _Round:
    """One planning round, in two phases: it fills free slots, and then queues short tasks ahead on full hosts."""

    def __init__(
        self, state: ClusterState, pool: HostPool, mean_s: Mapping[int, float], now: float, limit: int
    ) -> None:
        self.state = state
        self.limit = limit
        self.now = now
        self.pool = pool
        self.mean_s = mean_s
        self.left = limit  #: how many more tasks this round may place
        self.fair_share = FairShare(state, now)
        self.cursors: dict[JobQueue, QueueCursor] = {}
        #: heaps of the candidates of this phase, made when needed
        self.choices: dict[ResourceRequest, list[Choice]] = {}
        self.closed: set[ResourceRequest] = set()  #: requests that find no more room in this phase
        self.shut: set[JobClass] = set()  #: job classes that are done in this phase, for lack of room or at a limit
        #: heaps of candidates that hold certain data
        self.near: dict[tuple[ResourceRequest, tuple[str, ...]], list[Choice]] = {}
        self.meeting: dict[int, MeetingCalls | None] = {}  #: by job
        self.waiting_pools: set[str] = set()  #: pools whose calls found no room; their workers do not yield
        self.ahead = False  #: the second phase has begun, in which short tasks are queued behind taken slots
        self.reserves = True  #: what finds no room keeps hosts from the jobs behind it
        self.pauses: Mapping[int, JobPauses] = {}
        self.bytes_per_s = BYTES_PER_S
        #: Jobs that found free slots only on hosts where they are paused. They may still be queued ahead elsewhere.
        self.passed: list[QueueCursor] = []
        self.stages: list[list[AttemptRef]] = [[]]  #: all placed tasks, in the order of planning

    def serve_waiting(self, waiting: list[WaitingTask], *, uncounted: bool) -> Steps[None]:
        """Starts one child of each stalled parent, so that parents cannot deadlock by filling all slots.

        A parent is stalled if it waits for its children and none of them is on a host. With `uncounted`, waiting
        parents do not count against limits and quotas.
        """
        by_tag: dict[str, Counter[float]] = defaultdict(Counter)
        for task in waiting if uncounted else ():
            self._recount(task, -1)
            for tag in tags_of(task.job):
                by_tag[tag][task.slots] += 1
        self.reserves = False
        urgent = highest_preempting(self.state)
        stalled = []
        for task in waiting:
            if not (task.children.on_hosts or (yield from self._place_child(task, by_tag, urgent))):
                stalled.append(task)
        self.reserves, self.choices, self.near = True, {}, {}
        self.closed.clear()
        self.shut.clear()
        for task in stalled if uncounted else ():
            self._recount(task, 1)
        for task in keeping_slots(stalled, self.pool.offers):
            self.pool.unlend(task.host, task.slots)

    def _recount(self, task: WaitingTask, tasks: int) -> None:
        """Counts a parent that waits for its children into (`tasks` 1) or out of (-1) its limits and quotas.

        This covers its user and its group, for this round only. Tags are left to `_place_child`.
        """
        for holder in holders_of(task.job):
            if holder[0] != "tag":
                self.fair_share.recount(holder, task.slots, tasks)

    def _place_child(self, parent: WaitingTask, by_tag: Mapping[str, Counter[float]], urgent: float) -> Steps[bool]:
        """Places one task or gang of the child jobs of a waiting parent, and returns whether it did.

        `by_tag` counts the waiting tasks of each tag by their slots; they are discounted during the call. `urgent` is
        the highest priority of a job that preempts.
        """
        if self.left <= 0 or not self.pool.open:
            return False
        # A tag may stand for something that a task holds while it waits: only its own descendants get past it.
        tags = {tag for job in lineage(parent.job, self.state.jobs) for tag in tags_of(job)} if by_tag else ()
        passed = [(("tag", tag), *each) for tag in tags for each in by_tag.get(tag, Counter()).items()]
        for holder, slots, tasks in passed:
            self.fair_share.recount(holder, slots, -tasks)
        placed, tried = 0, set()
        for job in parent.children.ready.values():
            # A parent that can be preempted starts no child while a more urgent job preempts. The child would take the
            # room that was made for that job, again and again.
            yields = parent.job.spec.restartable and max(parent.job.spec.priority, job.spec.priority) < urgent
            if job.queue in tried or job.request in self.closed or yields:
                continue
            tried.add(job.queue)
            yield
            if placed := self._place_before_rival(QueueCursor(self.state, job.queue, (job.id,), {}), 1, inf):
                self.fair_share.placed_first[job.id] = placed
                break
        for holder, slots, tasks in passed:
            self.fair_share.recount(holder, slots, tasks)
        return placed > 0

    def run(self, last_short: float | None) -> Steps[None]:
        """Runs both phases: fills the free slots by priority, and then queues short tasks ahead on full hosts.

        Priorities that have starved get one task first. `last_short` is the lowest priority with short tasks; with
        None, nothing is queued ahead.
        """
        ready, pool = self.state.ready, self.pool
        if pool.open:
            for priority in ready.starved(self.now, self.state.age_s):
                if priority != ready.highest:
                    yield from self._serve(priority, 1)
            for priority in ready.priorities():
                if self.left <= 0 or not pool.open:
                    break
                yield from self._serve(priority, self.left)
        if last_short is None or self.left <= 0:
            return
        self.ahead, self.choices = True, {}
        self.closed.clear()
        self.shut.clear()
        pool.go_ahead()
        for priority in ready.priorities():
            if priority < last_short or self.left <= 0 or not pool.open:
                break
            yield from self._serve(priority, self.left)
            for cursor in self.passed:
                if cursor.job.spec.priority == priority:
                    self._place_before_rival(cursor, self.left, inf)

    def _serve(self, priority: int, most: int) -> Steps[None]:
        """Places up to `most` tasks of one priority, in fair-share order."""
        queue = PriorityQueue(self.state, priority, self.fair_share, self.cursors, self._admits)
        while most > 0 and self.left > 0 and self.pool.open:
            cursor = yield from queue.first()
            if cursor is None:
                return
            yield
            rival, lone = queue.rival(), queue.is_lone
            most -= self._place_before_rival(cursor, most, rival)
            # Fast path for the usual case of a single queue, which needs no comparison with other queues.
            while lone and most > 0 and self._goes_on(cursor):
                most -= self._place_before_rival(cursor, most, rival)

    def _admits(self, job_class: JobClass, usage: UserUsage) -> bool:
        """Returns whether a user's tasks of a job class may still be placed in this phase.

        A class that finds no host with room is closed, and reserves hosts. Most classes of a long queue are not
        admitted, so this check works on the hosts' bit masks and reads no job.
        """
        if job_class in self.shut:
            return False
        bits, request = self.state.host_index.of(job_class, self.state.hosts), job_class.request
        # A job class at a limit reserves nothing, so it is not closed; nor one that fits no host at all.
        if bits and request not in self.closed and not (job_class.gates and self.fair_share.is_shut(job_class)):
            if bits & self.pool.open:
                return True
            if self.fair_share.room(job_class, usage) < (request.gang or 1):
                return False  # only this user is at a limit or quota, which reserves nothing; others may start
            allowed = [each for each in job_class.alternatives if self.fair_share.room(job_class, usage, each.request)]
            self._close(job_class, allowed)
        self.shut.add(job_class)
        return False

    def _goes_on(self, cursor: QueueCursor) -> bool:
        """Returns whether the cursor's queue has more tasks that this round might place."""
        return self.left > 0 and not cursor.is_over and cursor.job_class not in self.shut and self.pool.open > 0

    def _place_before_rival(self, cursor: QueueCursor, most: int, rival: float) -> int:
        """Places up to `most` tasks of the cursor's job, and returns how many.

        `rival` is the fair-share key of the next user. Placing stops when this user's key reaches it.
        """
        if cursor.job.id in self.pauses:
            return self._place_around(self.pauses[cursor.job.id], cursor, most, rival)
        return self._place_job(cursor, most, rival)

    def _place_around(self, pauses: JobPauses, cursor: QueueCursor, most: int, rival: float) -> int:
        """Places tasks of a job that has failed recently, and returns how many.

        Paused tasks are skipped, and the hosts on which the job is paused are hidden from the pool during the call.
        """
        if pauses.positions and not isinstance(cursor.positions, filterfalse):
            cursor.positions = filterfalse(pauses.positions.__contains__, chain((cursor.position,), cursor.positions))
            cursor.position = next(cursor.positions, -1)
        pool, numbers = self.pool, self.state.host_index.numbers
        hidden = sum(1 << numbers[host] for host in pauses.hosts if host in numbers)
        if cursor.position < 0 or ALL_TASKS in pauses.positions:
            cursor.next_job(self.state)
            return 0
        if not hidden:
            return self._place_job(cursor, most, rival)
        # The job sees fewer hosts than the others of its class, so it must not share their caches of room.
        known = self.choices, self.near, self.closed, self.shut
        self.choices, self.near, self.closed, self.shut = {}, {}, set(), set()
        was_open, were_members = pool.open & hidden, pool.members & hidden
        pool.open, pool.members = pool.open & ~hidden, pool.members & ~hidden
        placed = self._place_job(cursor, most, rival)
        if self.shut:
            if self.reserves and not self.ahead:
                self.passed.append(copy(cursor))
                self.passed[-1].ids = iter(())
            cursor.next_job(self.state)
        pool.open, pool.members = pool.open | was_open, pool.members | were_members
        self.choices, self.near, self.closed, self.shut = known
        return placed

    def _place_job(self, cursor: QueueCursor, most: int, rival: float) -> int:
        """Places as many tasks of the cursor's job as `most`, limits and fair share allow, and returns how many.

        The cursor moves on when the job has no more tasks to start. If tasks find no room, their class is closed.
        """
        job_class, job, usage = cursor.job_class, cursor.job, cursor.usage
        if job_class.request.gang:
            return self._place_gang(cursor)
        if job_class.alternatives:
            return self._place_alternatives(cursor, most, rival)
        most = min(most, cursor.left, self.fair_share.room(job_class, usage))
        if most <= 0:
            cursor.is_over = True
            return 0
        known_s = self.mean_s.get(job.id)
        if self.ahead and (known_s is None or known_s > AHEAD_S):
            self._close(job_class)
            return 0
        mean_s = UNKNOWN_S if known_s is None else known_s
        if rival < inf:
            most = min(most, self.fair_share.tasks_before(rival, job_class.request, usage, mean_s))
        placed = self._place_in_workers(cursor, most, mean_s) if job_class.request.pool else 0
        if not (self.ahead and job_class.request.pool):  # A new worker needs a free slot.
            placed += self._place(cursor, most - placed, known_s if self.ahead else None, job_class)
        if placed:
            self.left -= placed
            self._charge(job_class.request, job, usage, placed, mean_s)
        if placed < most and cursor.position >= 0:
            self._close(job_class, tasks=min(most - placed, max(1, cursor.left - job.blocked), job.queued))
        elif cursor.position < 0 or cursor.left <= 0:
            cursor.next_job(self.state)
        return placed

    def _charge(self, request: ResourceRequest, job: Job, usage: UserUsage, tasks: int, mean_s: float) -> None:
        """Counts tasks that were just placed against their user's fair share, and against limits and quotas.

        Assignments are applied host by host, not in the order of planning. So tasks that exceed the own limit of a job
        placed earlier could get that job refused. They begin a new stage, which is applied later
        (`scheduler/stages.py`).
        """
        if tasks > self.fair_share.room_in_stage(job):
            stage = self.stages.pop()
            self.stages += [stage[:-tasks], stage[-tasks:]]
            self.fair_share.begin_stage()
        self.fair_share.charge(request, job, usage, tasks, mean_s)

    def _place_in_workers(self, cursor: QueueCursor, most: int, mean_s: float) -> int:
        """Gives up to `most` calls of the cursor's job to kept workers (processes that keep state); returns how many.

        While free slots are filled, only idle workers get calls. Afterwards, calls are queued behind busy ones.
        """
        job, request = cursor.job, cursor.job_class.request
        bits = self.state.host_index.of(cursor.job_class, self.state.hosts)
        if self.ahead:
            depth = int(AHEAD_S / mean_s) if mean_s else most
            places = kept_workers.busy_workers(self.pool, request, bits, self.mean_s, depth, AHEAD_S)
        else:
            places = kept_workers.idle_workers(self.pool, request, bits, self.now)
        placed = 0
        while placed < most and cursor.position >= 0 and (calls := next(places, None)) is not None:
            index = job.first + cursor.position
            calls.append((job.id, index, job.last_attempt(index) + 1))
            self.stages[-1].append(calls[-1])
            cursor.position = next(cursor.positions, -1)
            placed += 1
        cursor.left -= placed
        return placed

    def _place_alternatives(self, cursor: QueueCursor, most: int, rival: float) -> int:
        """Places up to `most` tasks, each as the first of the job's alternatives that has room. Returns how many."""
        job_class, job, usage, placed = cursor.job_class, cursor.job, cursor.usage, 0
        mean_s = self.mean_s.get(job.id, UNKNOWN_S)
        full: list[AlternativeHosts] = []  #: alternatives that limits allow, but for which no host has room
        for number, alternative in enumerate(job_class.alternatives if not self.ahead else ()):
            room = min(most - placed, cursor.left, self.fair_share.room(job_class, usage, alternative.request))
            if room <= 0:
                continue
            if rival < inf:
                if placed and self.fair_share.key(usage) >= rival:
                    break
                room = min(room, self.fair_share.tasks_before(rival, alternative.request, usage, mean_s))
            count = self._place(cursor, room, None, alternative, number)
            if count:
                placed += count
                self.left -= count
                self._charge(alternative.request, job, usage, count, mean_s)
            if count == room or cursor.position < 0:
                break  # another user comes first now, or this job comes again
            full.append(alternative)
        else:
            if self.ahead or len(full) == len(job_class.alternatives):
                self._close(job_class, full)
            else:
                cursor.is_over = True  # for the others, this user is at a quota; users behind may not be
                self._keep(job_class, full)
            return placed
        if cursor.position < 0 or cursor.left <= 0:
            cursor.next_job(self.state)
        return placed

    def _place_gang(self, cursor: QueueCursor) -> int:
        """Places the next gang of the cursor's job, if there is room for all of it. Returns how many tasks that are."""
        job_class, job, usage, request = cursor.job_class, cursor.job, cursor.usage, cursor.job_class.request
        size = request.gang
        if min(cursor.left, self.fair_share.room(job_class, usage)) < size:
            cursor.is_over = True
            return 0
        if self.ahead:
            self._close(job_class)
            return 0
        if self.left < min(size, self.limit):
            self.left = 0  # The gang exceeds what is left of this round's budget, so it opens the next round.
            return 0
        choices = self._choices(job_class)
        room = 0
        for entry in choices:
            room += room_at(request, entry[5], self.now, size - room)
            if room == size:
                break
        if room < size:
            self._close(job_class)
            return 0
        refs: list[AttemptRef] = []
        chosen: list[HostCandidate] = []
        near = self._near(job, request, choices)
        while len(refs) < size and (candidate := self._choose_near(choices, near, request)[0]) is not None:
            index = job.first + cursor.position
            refs.append((job.id, index, job.last_attempt(index) + 1))
            chosen.append(candidate)
            if request.one_per_host:
                choices, near = _without(choices, candidate), _without(near, candidate)
            self.pool.give(candidate, request, refs[-1])
            cursor.position = next(cursor.positions, -1)
        self.pool.gangs.append((refs, chosen))
        self.stages[-1] += refs
        cursor.left -= size
        self.left = max(0, self.left - size)
        self._charge(request, job, usage, size, self.mean_s.get(job.id, UNKNOWN_S))
        if cursor.position < 0 or cursor.left < size:
            cursor.next_job(self.state)
        return size

    def _close(self, job_class: JobClass, alternatives: Sequence[AlternativeHosts] = (), tasks: int = 1) -> None:
        """Records that nothing more of the class can be placed: it reserves hosts against the jobs behind it.
        `alternatives`: those that limits would allow, if it has several. `tasks`: how many found no room."""
        self.closed.add(job_class.request)
        self.waiting_pools.add(job_class.request.pool)
        self.shut.add(job_class)
        self._keep(job_class, alternatives or job_class.alternatives or (job_class,), tasks)

    def _keep(self, job_class: JobClass, alternatives: Sequence[AlternativeHosts | JobClass], tasks: int = 1) -> None:
        """Reserves hosts for tasks of a job class that found room as none of these alternatives.

        A task reserves the host where it can start soonest, unless kept workers can be retired to make room. In the
        phase of queueing ahead, the hosts that fit are instead closed to the jobs behind it.
        """
        if not self.reserves:
            return
        request, pool, hosts = job_class.request, self.pool, self.state.hosts
        wanted = [(alternative.request, self.state.host_index.of(alternative, hosts)) for alternative in alternatives]
        if self.ahead and not request.gang:
            for each, bits in wanted:
                pool.close(each, bits)
        elif pool.with_workers and not self.ahead and self._workers_yield(wanted, request.gang or tasks):
            for each, bits in wanted:
                pool.want(each, bits)
        elif not request.gang:
            pool.keep(reserve(self.state, pool.keeps_for(wanted), self.now))
            for each, bits in wanted:
                pool.want(each, bits)
        else:
            self._keep_for_gang(request, wanted[0][1])

    def _workers_yield(self, wanted: list[tuple[ResourceRequest, int]], tasks: int) -> bool:
        """Retires idle kept workers whose GPUs or memory the tasks need, and reserves their hosts.

        `wanted` has each alternative with the bits of its hosts; the first that gets room is used. Returns whether a
        host was reserved.
        """
        return any(kept_workers.make_way(self.pool, *each, tasks, self.waiting_pools, self.now) for each in wanted)

    def _keep_for_gang(self, request: ResourceRequest, bits: int) -> None:
        """Reserves hosts for a gang that found no room, so that later jobs do not starve it."""
        pool = self.pool
        if not could_start(request, pool.all_for(request, bits)):
            return  # it waits for more hosts than there are
        if self.ahead:
            pool.close(request, bits)
            return
        pool.keep(hold(self.state, request, pool.unwanted(request, bits), self.now))
        pool.want(request, bits)

    def _place(
        self,
        cursor: QueueCursor,
        most: int,
        mean_s: float | None,
        alternative: AlternativeHosts | JobClass,
        number: int = 0,
    ) -> int:
        """Places up to `most` tasks of the cursor's job on the best hosts, and returns how many found one.

        The tasks run as `alternative`, which has this `number` among the job's. If `mean_s`, their mean run time, is
        given, they are queued ahead behind taken slots; otherwise they need free ones. A call in a pipeline may go to a
        host that is nearer to its arguments instead.
        """
        job, request, pool = cursor.job, alternative.request, self.pool
        slots, needs, plain = request.slots, request.needs, not (request.prefer or request.pack or number)
        job_id, first, histories = job.id, job.first, job.histories
        choices = self._choices(alternative)
        near = self._near(job, request, choices) if mean_s is None else []
        is_in_pipeline = job.sources is not None or job_id in self.state.dependents.results.by_job
        meeting = self._meeting_calls(job) if is_in_pipeline else None
        if meeting is not None and mean_s is not None:
            choices = choices.copy()  # A host that this job passes over stays open to others.
        placed = 0
        position, positions = cursor.position, cursor.positions
        while placed < most and position >= 0:
            if near:
                candidate, is_near = self._choose_near(choices, near, request)
            else:
                candidate, is_near = self._choose(choices, request, mean_s), False
            if candidate is None:
                break
            is_queued = mean_s is not None
            chosen = position if meeting is None else meeting.take(candidate.host.name, position, is_idle=not is_queued)
            if chosen is None:
                heappop(choices)
                continue
            if is_in_pipeline:
                nearer = self._nearer(job, chosen, alternative, candidate)
                if nearer is not None:
                    candidate, is_near = nearer, True
                    is_queued = is_queued or not self._has_room(request, None, nearer)
            history = histories.get(chosen) if histories else None
            ref = (job_id, first + chosen, history.last + 1 if history else 1)
            self.stages[-1].append(ref)
            candidate.used += slots
            if needs:
                candidate.take(request, ref)
            if not is_queued:
                special = is_near or not plain
                own = candidate.refs(request, near=is_near, alternative=number) if special else candidate.free_refs
                own.append(ref)
                if number:
                    candidate.note_alternative(ref, number)
                pool.changed(candidate)
            else:
                candidate.ahead_refs.append(ref)
            placed += 1
            if meeting is None:
                position = next(positions, -1)
            elif chosen == position:
                position = next(filterfalse(meeting.taken.__contains__, positions), -1)
        cursor.position = position
        cursor.left -= placed
        return placed

    def _meeting_calls(self, job: Job) -> MeetingCalls | None:
        """Returns the chooser that groups the job's calls by host, or None if the calls are placed in queue order."""
        # Pauses and holds let only some of the queued calls start, and `serve_waiting` counts on their order.
        if job.id in self.pauses or job.resumes_despite_hold or not self.reserves:
            return None
        if job.id not in self.meeting:
            self.meeting[job.id] = MeetingCalls(self.state, job, self.pool.offers) if is_worth_grouping(job) else None
        return self.meeting[job.id]

    def _nearer(
        self, job: Job, position: int, alternative: AlternativeHosts | JobClass, best: HostCandidate
    ) -> HostCandidate | None:
        """Returns a host that is nearer to a task's data than the best one, and on which it can start or be queued."""
        if job.id in self.pauses:
            return None
        request, mean_s = alternative.request, self.mean_s.get(job.id, inf)
        # While free slots are filled, nothing is queued once another job has found no room: it may wait for that host.
        may_queue = mean_s <= AHEAD_S and not job.request.alternatives and (self.ahead or not self.shut)
        fitting = self.state.host_index.of(alternative, self.state.hosts)
        for near in nearer_hosts(self.pool, job, position, request, fitting, best):
            if self._has_room(request, None, near.candidate):
                return near.candidate
            # Half the mean allows twice the usual queue here, because in a busy cluster all queues are full.
            is_soon = may_queue and self._has_room(request, mean_s / 2, near.candidate)
            if is_soon and (self.ahead or near.is_worth_waiting(mean_s, self.bytes_per_s)):
                return near.candidate
        return None

    def _choices(self, job_class: JobClass | AlternativeHosts) -> list[Choice]:
        """Returns the heap of the candidates for the request of a job class, or of one alternative, in this phase."""
        choices = self.choices.get(job_class.request)
        if choices is None:
            bits = self.state.host_index.of(job_class, self.state.hosts)
            choices = self.choices[job_class.request] = self.pool.choices(job_class.request, bits)
        return choices

    def _near(self, job: Job, request: ResourceRequest, choices: list[Choice]) -> list[Choice]:
        """Returns a heap of the hosts that hold a job's workers or large data; empty if the job has neither."""
        if hosts := hosts_with_workers(job):
            return sorted(choice(entry[5], request) for entry in choices if entry[5].host.name in hosts)
        data = data_of(job.spec)
        if not data:
            return []
        found = self.near.get((request, data))
        if found is None:
            holding = [entry[5] for entry in choices if all(digest in entry[5].holds for digest in data)]
            found = self.near[request, data] = [choice(candidate, request) for candidate in holding]
            heapify(found)
        return found

    def _choose_near(
        self, choices: list[Choice], near: list[Choice], request: ResourceRequest
    ) -> tuple[HostCandidate | None, bool]:
        """Returns the best host with a free slot for a task, and whether it was chosen for holding the job's data.

        `near` is the heap of those `choices` that have the data. Data locality only decides among hosts with equal
        preferences and priority level (`Choice[:2]`).
        """
        best = self._choose(choices, request, None)
        holder = self._choose(near, request, None) if best is not None else None
        if holder is None or holder is best or near[0][:2] != choices[0][:2]:
            return best, False
        return holder, True

    def _choose(self, choices: list[Choice], request: ResourceRequest, mean_s: float | None) -> HostCandidate | None:
        """Returns the best host of the heap that has room for a task. If `mean_s` is None, only a free slot counts.

        Heap entries are updated lazily: full hosts are dropped and stale entries are sorted in again when they reach
        the top. Hosts only get fuller during a round.
        """
        while choices:
            entry = choices[0]
            candidate = entry[5]
            if not self._has_room(request, mean_s, candidate):
                heappop(choices)
            elif candidate.used / candidate.limit != abs(entry[2]):
                heapreplace(choices, choice(candidate, request))
            else:
                return candidate
        return None

    def _has_room(self, request: ResourceRequest, mean_s: float | None, candidate: HostCandidate) -> bool:
        """Returns whether a host can take one more task; `mean_s` None: in a free slot."""
        room = candidate.limit if mean_s is None else candidate.limit + self._ahead(candidate, mean_s)
        # A wide task may have a host that has nothing else of ours, however busy it is.
        if candidate.used and candidate.used + request.slots > room:
            return False
        if request.needs and not candidate.host.has_room(request, candidate.taken):
            return False
        return candidate.reserved is None or candidate.reserved.admits(request, candidate, self.now)

    def _ahead(self, candidate: HostCandidate, mean_s: float) -> int:
        """Returns how many slots' worth of tasks that take `mean_s` may be queued on the host beyond its slots."""
        if self.pool.closed >> candidate.number & 1 or candidate.limit < candidate.slots:
            return 0
        if candidate.short_slots < 0:
            candidate.short_slots = self._short_slots(candidate)
        work_s = AHEAD_S * candidate.short_slots
        depth = candidate.ahead if mean_s * candidate.ahead <= work_s else int(work_s / mean_s)
        return depth if candidate.was - candidate.slots <= REFILL_AT * depth else 0

    def _short_slots(self, candidate: HostCandidate) -> float:
        """Returns how many of the host's slots are not held by tasks that are long or of unknown length."""
        means, jobs = self.mean_s, self.state.jobs
        held = [(job, count) for job, count in candidate.host.by_job.items() if means.get(job, AHEAD_S + 1) > AHEAD_S]
        held = [(job, count - candidate.host.awaiting_room[job]) for job, count in held]
        held += [(ref[0], 1) for ref in candidate.placed() if means.get(ref[0], AHEAD_S + 1) > AHEAD_S]
        long_slots = sum(count * jobs[job].request.most_slots for job, count in held)
        return max(0, candidate.slots - long_slots + self.pool.lent.get(candidate.host.name, 0))


def _without(choices: list[Choice], candidate: HostCandidate) -> list[Choice]:
    """Returns a copy of the heap without a host. The original keeps the host, which the next gang may use."""
    others = [entry for entry in choices if entry[5] is not candidate]
    heapify(others)
    return others
