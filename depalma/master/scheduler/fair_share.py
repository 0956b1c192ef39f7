"""Orders the jobs of one priority: the user who is furthest behind their fair share first, with their oldest job.
[pure]

What a round places is charged to its user at once, by how long such tasks take as far as that is known. So users
alternate within a round as they do over time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from heapq import heappop, heappush, heapreplace
from itertools import islice
from math import ceil, inf

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.concurrency_limits import counted, tags_of
from depalma.master.state.queue.quotas import Amounts, Holder, add, holders_of
from depalma.master.state.queue.ready_jobs import JobClass, JobQueue
from depalma.master.state.queue.resource_requests import ResourceRequest
from depalma.master.state.queue.storage_holds import resuming_positions
from depalma.master.state.queue.user_shares import UserUsage
from depalma.master.state.steps import Steps
from depalma.model import MAX_TASKS

#: The run time that is assumed for a task whose job has not been measured.
UNKNOWN_S = 1.0
_LEAST_S = 1e-3


class FairShare:
    """Counts what this round has placed against users' shares, limits and quotas, without changing the state."""

    def __init__(self, state: ClusterState, now: float) -> None:
        self._shares = state.shares
        self._limits = state.limits
        self._now = now
        self._unit = state.shares.factor(now)  #: units of usage that a slot second costs now
        self._keys: dict[int, float] = {}  #: fair-share keys by user number, with what this round has placed
        self._by_user: dict[int, int] = {}  #: tasks placed in this round, by user number
        self._by_gate: dict[tuple[str, str], int] = {}  #: likewise by tag and group
        #: by tag: how many more tasks fit under the own limits of the jobs in this stage (`stages.py`)
        self._room_by_tag: dict[str, int] = {}
        self._quotas = state.quotas
        self._by_holder: dict[Holder, Amounts] = {}  #: what the placed tasks take of each quota
        self.placed_first: dict[int, int] = {}  #: by job: tasks that were placed before any queue was read

    def key(self, usage: UserUsage) -> float:
        """Returns the user's fair-share key, including what this round has placed. The smallest key comes first."""
        key = self._keys.get(usage.number)
        if key is None:
            key = self._keys[usage.number] = self._shares.key_at(usage, self._now)
        return key

    def room(self, job_class: JobClass, usage: UserUsage, request: ResourceRequest | None = None) -> int:
        """Returns how many more tasks of the user in the job class all limits and quotas allow in this round.

        Quotas are checked for `request` if it is given, and otherwise for the alternative of which they allow most.
        """
        if not job_class.gates and not self._limits.users and not self._quotas:
            return MAX_TASKS
        room = self._limits.room_of_user(usage) - self._by_user.get(usage.number, 0)
        for gate in job_class.gates:
            room = min(room, self._limits.room(gate) - self._by_gate.get(gate[:2], 0))
        if self._quotas:
            holders = [("user", usage.name), *(gate[:2] for gate in job_class.gates)]
            requests = job_class.request.variants if request is None else (request,)
            room = min(room, max(self._quotas.room(holders, each, self._by_holder) for each in requests))
        return room

    def room_in_stage(self, job: Job) -> int:
        """Returns how many tasks of the job this stage can add without exceeding the own limit of a placed job."""
        if not self._room_by_tag:
            return MAX_TASKS
        return min((self._room_by_tag.get(tag, MAX_TASKS) for tag in tags_of(job)), default=MAX_TASKS)

    def begin_stage(self) -> None:
        """Forgets the own limits of the jobs placed so far, since their tasks are assigned before all further ones."""
        self._room_by_tag.clear()

    def may_have_more(self, usage: UserUsage) -> bool:
        """Returns whether the user's limit on running tasks allows another one, beyond what this round has placed."""
        return not self._limits.users or self._limits.room_of_user(usage) > self._by_user.get(usage.number, 0)

    def is_shut(self, job_class: JobClass) -> bool:
        """Returns whether a limit or quota of the job class's tags or group is exhausted, whichever user asks."""
        least = job_class.request.gang or 1
        if any(self._limits.room(gate) - self._by_gate.get(gate[:2], 0) < least for gate in job_class.gates):
            return True
        if not job_class.gates or not self._quotas:
            return False
        holders = [gate[:2] for gate in job_class.gates]
        return all(
            self._quotas.room(holders, request, self._by_holder) < least for request in job_class.request.variants
        )

    def tasks_before(self, rival: float, request: ResourceRequest, usage: UserUsage, mean_s: float) -> int:
        """Returns how many tasks the user may have before a user with the key `rival` comes first."""
        cost = self._cost(request, usage, mean_s)
        return max(1, ceil(min(1e9, (rival - self.key(usage)) / cost)))

    def charge(self, request: ResourceRequest, job: Job, usage: UserUsage, tasks: int, mean_s: float) -> None:
        """Charges tasks that were just placed to the user's share, and to the job's limits and quotas."""
        number = usage.number
        self._keys[number] = self.key(usage) + tasks * self._cost(request, usage, mean_s)
        self._by_user[number] = self._by_user.get(number, 0) + tasks
        for holder in holders_of(job) if self._quotas else ():
            add(self._by_holder, holder, self._quotas.at_most(request), tasks)
        spec = job.spec
        if not (spec.tags or spec.limits or spec.group):
            return
        for key in counted(job):
            self._by_gate[key] = self._by_gate.get(key, 0) + tasks
        for tag in self._room_by_tag.keys() & tags_of(job):
            self._room_by_tag[tag] -= tasks
        for tag, own in (spec.limits or {}).items():
            room = self._limits.room(("tag", tag, own)) - self._by_gate["tag", tag]
            self._room_by_tag[tag] = min(room, self._room_by_tag.get(tag, room))

    def recount(self, holder: Holder, slots: float, tasks: int) -> None:
        """Adjusts a holder's limit and quota for this round by `tasks` tasks, which may be negative, of
        `slots` each."""
        add(self._by_holder, holder, ResourceRequest("", "", 0, slots), tasks)
        if holder[0] == "user":
            number = self._shares.by_user[holder[1]].number
            self._by_user[number] = self._by_user.get(number, 0) + tasks
        else:
            self._by_gate[holder] = self._by_gate.get(holder, 0) + tasks

    def _cost(self, request: ResourceRequest, usage: UserUsage, mean_s: float) -> float:
        """Returns by how much one task raises its user's fair-share key."""
        return request.slots * max(mean_s, _LEAST_S) * self._unit / usage.weight


class QueueCursor:
    """A position in a JobQueue: the first job that is not placed in full, and its next task."""

    __slots__ = ("ids", "is_over", "job", "job_class", "left", "placed", "position", "positions", "usage")

    def __init__(self, state: ClusterState, queue: JobQueue, ids: Iterable[int], placed: Mapping[int, int]) -> None:
        self.placed = placed  #: by job: its first tasks, which are passed over
        self.job_class = queue.job_class
        self.usage = queue.usage
        self.ids = iter(ids)
        self.is_over = False  #: nothing more of it in this round
        self.job: Job
        self.positions: Iterator[int]
        self.position = -1  #: the task that is next; -1 = none left of this job
        self.left = 0  #: how many tasks of the job may still be handed out
        self.next_job(state)

    def next_job(self, state: ClusterState) -> None:
        """Moves to the next job of the queue, skipping tasks that are placed already. Sets `is_over` at the end."""
        for number in self.ids:
            self.job = job = state.jobs[number]
            self.positions = job.queued_positions()
            limit = job.spec.max_running
            self.left = limit - len(job.running) if limit else job.queued
            if job.resumes_despite_hold:
                resuming = resuming_positions(job)
                self.positions, self.left = iter(resuming), min(self.left, len(resuming))
            if placed := self.placed.get(number):
                self.positions = islice(self.positions, placed, None)
                self.left -= placed
            self.position = next(self.positions, -1)
            if not placed or (self.position >= 0 and self.left >= (job.request.gang or 1)):
                return
        self.is_over = True


class _UserCursors:
    """How far the queues of one user were read."""

    __slots__ = ("at", "cursors", "heads")

    def __init__(self, heads: list[tuple[int, JobQueue]]) -> None:
        self.heads = heads
        self.at = 0  #: the first queue that was not read
        self.cursors: list[tuple[int, int, QueueCursor]] = []  #: heap of those that were, by job


class PriorityQueue:
    """The jobs of one priority in their order, for one phase of a round. It reads only as many users, and of each only
    as many queues, as come first. `admits` says whether a user's tasks of a job class may be placed now; once it says
    no, it never says yes again in this phase."""

    def __init__(
        self,
        state: ClusterState,
        priority: int,
        fair_share: FairShare,
        cursors: dict[JobQueue, QueueCursor],
        admits: Callable[[JobClass, UserUsage], bool],
    ) -> None:
        self._state = state
        self._fair_share = fair_share
        self._cursors = cursors  #: of the round: what one phase has placed the next one does not place again
        self._admits = admits
        self._level = state.ready.levels[priority]
        self._order = self._level.order
        self._at = 0  #: the first user who was not read
        self._users: list[tuple[float, int]] = []  #: heap of those who were, by key and number
        self._read: dict[int, _UserCursors] = {}

    def first(self) -> Steps[QueueCursor | None]:
        """Returns the cursor with the oldest admitted job of the user who comes first; None when none is left."""
        users, order, key_of = self._users, self._order, self._fair_share.key
        queues_by_user, may_have_more = self._level.queues_by_user, self._fair_share.may_have_more
        while True:
            # Keys only grow during a round, so a stale heap entry can be corrected when it reaches the top.
            while self._at < len(order) and (not users or order[self._at] <= users[0]):
                number = order[self._at][1]
                self._at += 1
                self._read[number] = _UserCursors(queues_by_user[number].heads)
                heappush(users, (key_of(queues_by_user[number].usage), number))
            if not users:
                return None
            key, number = users[0]
            now = key_of(queues_by_user[number].usage)
            if now != key:
                heapreplace(users, (now, number))
                continue
            # A user at a limit reserves nothing, so their jobs are not even looked at.
            cursor = (
                (yield from self._cursor_of(self._read[number]))
                if may_have_more(queues_by_user[number].usage)
                else None
            )
            if cursor is not None:
                return cursor
            heappop(users)

    def rival(self) -> float:
        """Returns a lower bound of the fair-share keys of all users but the first; inf if there is no other user."""
        rival = min((key for key, _ in self._users[1:3]), default=inf)
        return min(rival, self._order[self._at][0]) if self._at < len(self._order) else rival

    @property
    def is_lone(self) -> bool:
        """Returns whether only one queue of one user is left at this priority, so that nothing competes with it."""
        if self._at < len(self._order) or len(self._users) != 1:
            return False
        read = self._read[self._users[0][1]]
        return read.at == len(read.heads) and len(read.cursors) == 1

    def _cursor_of(self, read: _UserCursors) -> Steps[QueueCursor | None]:
        """Returns the cursor with the user's oldest job that may be placed, opening queues lazily; None if there is
        none.
        """
        heads, cursors, admits = read.heads, read.cursors, self._admits
        while True:
            while read.at < len(heads) and (not cursors or heads[read.at][0] < cursors[0][0]):
                queue = heads[read.at][1]
                read.at += 1
                cursor = self._cursors.get(queue)
                if (cursor is None or not cursor.is_over) and admits(queue.job_class, queue.usage):
                    if cursor is None:
                        placed = self._fair_share.placed_first
                        cursor = self._cursors[queue] = QueueCursor(self._state, queue, queue.jobs, placed)
                    heappush(cursors, (cursor.job.id, read.at, cursor))
                yield
            if not cursors:
                return None
            job, each, cursor = cursors[0]
            if cursor.is_over:
                heappop(cursors)
            elif cursor.job.id != job:
                heapreplace(cursors, (cursor.job.id, each, cursor))  # others may be before it now, and are asked first
            elif not admits(cursor.job_class, cursor.usage):
                heappop(cursors)
            else:
                return cursor
