"""The queue: all jobs with a task that may start now, in an order of which only the beginning is read. [pure]

A `JobQueue` has the ready jobs of one user, of one priority, one `ResourceRequest` and one set of limits, oldest first.
`UserQueues` are all of a user's within a priority, ordered by the oldest job of each. A `JobClass` is the queues that
differ only in the user. The dispatcher reads the highest priority, there the first user by share, and that user's first
queue. So a round costs no more when more jobs wait, nor for users and queues that do not come first. When a job class
cannot go on (no host has room, a limit is reached), none of its queues can.

Derived from the jobs; `refresh` is called after every change of one.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator

from depalma.master.state.jobs import Job
from depalma.master.state.queue.concurrency_limits import ConcurrencyLimits, Gate
from depalma.master.state.queue.host_index import Requirement
from depalma.master.state.queue.quotas import Quotas
from depalma.master.state.queue.resource_requests import ResourceRequest
from depalma.master.state.queue.user_shares import FairShares, UserUsage

_CHUNK = 512


class JobQueue:
    """Ready jobs of one user in a job class, by id."""

    __slots__ = ("head", "job_class", "jobs", "usage", "user_queues")

    def __init__(self, job_class: JobClass, user_queues: UserQueues) -> None:
        self.job_class = job_class
        self.user_queues = user_queues
        self.usage = user_queues.usage
        self.jobs = SortedKeys()
        self.head = 0  #: its oldest job, by which the user's queues are ordered; 0 = it is not among them yet


class AlternativeHosts:
    """The hosts that fit one of several alternatives of a job class."""

    __slots__ = ("fitting", "fitting_version", "request", "requirements", "whole")
    alternatives: tuple[AlternativeHosts, ...] = ()  #: always empty; lets `HostIndex.of` treat this like a `JobClass`

    def __init__(self, request: ResourceRequest, whole: ResourceRequest) -> None:
        self.request = request
        self.whole = whole  #: of the job class
        self.requirements: tuple[Requirement, ...] | None = None
        self.fitting = 0
        self.fitting_version = -1


class JobClass:
    """The jobs of one priority that ask for the same and are under the same limits, with a queue for each user."""

    __slots__ = ("alternatives", "fitting", "fitting_version", "gates", "priority", "queues", "request", "requirements")

    def __init__(self, priority: int, request: ResourceRequest, gates: tuple[Gate, ...]) -> None:
        self.priority = priority
        self.request = request
        self.gates = gates
        self.queues: dict[int, JobQueue] = {}  #: by the number of the user
        self.requirements: tuple[Requirement, ...] | None = None  #: kept by `HostIndex`, as the next two
        self.fitting = 0
        self.fitting_version = -1
        #: One entry for each variant of the request; empty if the jobs have no alternatives.
        self.alternatives = tuple(AlternativeHosts(each, request) for each in request.variants if request.alternatives)


class UserQueues:
    """The queues of one user within a priority, ordered by the oldest job of each."""

    __slots__ = ("heads", "key", "level", "usage")

    def __init__(self, level: PriorityLevel, usage: UserUsage) -> None:
        self.level = level
        self.usage = usage
        self.key = usage.key  #: by which it stands in the level
        self.heads: list[tuple[int, JobQueue]] = []  #: each queue by its oldest job, oldest first

    def put(self, queue: JobQueue, head: int) -> None:
        """Sorts a queue in again by `head`, the id of its oldest job. With 0 the queue is empty, and is removed."""
        heads = self.heads
        if queue.head and len(heads) == 1:
            heads.clear()
        elif queue.head:
            del heads[bisect_left(heads, (queue.head,))]
        queue.head = head
        if head:
            insort(heads, (head, queue))  # no two queues have the same job, so queues are never compared


class PriorityLevel:
    """The ready jobs of one priority."""

    __slots__ = ("classes", "order", "priority", "queues_by_user")

    def __init__(self, priority: int) -> None:
        self.priority = priority
        self.classes: dict[tuple[ResourceRequest, tuple[Gate, ...]], JobClass] = {}
        self.queues_by_user: dict[int, UserQueues] = {}  #: by the number of the user
        self.order: list[tuple[float, int]] = []  #: keys and numbers of the users, smallest first

    def user_queues(self, usage: UserUsage) -> UserQueues:
        """Returns a user's queues at this priority. A new user is first added to the fair-share order."""
        user_queues = self.queues_by_user.get(usage.number)
        if user_queues is None:
            user_queues = self.queues_by_user[usage.number] = UserQueues(self, usage)
            insort(self.order, (user_queues.key, usage.number))
        return user_queues

    def drop(self, user_queues: UserQueues) -> None:
        """Removes a user who has no queues left."""
        del self.queues_by_user[user_queues.usage.number]
        del self.order[bisect_left(self.order, (user_queues.key, user_queues.usage.number))]

    def move(self, user_queues: UserQueues) -> None:
        """Sorts a user in again after their fair-share key has changed."""
        number, key = user_queues.usage.number, user_queues.usage.key
        if key == user_queues.key:
            return
        if len(self.order) == 1:
            self.order[0] = (key, number)
        else:
            del self.order[bisect_left(self.order, (user_queues.key, number))]
            insort(self.order, (key, number))
        user_queues.key = key

    def sort(self) -> None:
        """Sorts all users anew by their fair-share keys."""
        for user_queues in self.queues_by_user.values():
            user_queues.key = user_queues.usage.key
        self.order = sorted((user_queues.key, number) for number, user_queues in self.queues_by_user.items())


class ReadyJobs:
    """The index of all ready jobs. Only `fed_at` is replicated: since when each priority has had no task started."""

    def __init__(self, limits: ConcurrencyLimits, shares: FairShares, quotas: Quotas) -> None:
        self._limits = limits
        self._quotas = quotas
        self._shares = shares
        self.levels: dict[int, PriorityLevel] = {}
        self.fed_at: dict[int, float] = {}
        self.jobs = 0
        self.preempting = 0  #: job classes of jobs that preempt
        self._priorities: list[int] = []  #: negated, so that the highest is first
        self._queues_by_user: dict[int, dict[UserQueues, None]] = {}  #: ordered sets, by the number of the user
        self._moved: set[UserUsage] = set()  #: users whose usage has changed since they were put in order

    def __bool__(self) -> bool:
        return bool(self.levels)

    def refresh(self, job: Job, at: float) -> None:
        """Adds a job to the index if it has a task that may start, and removes it otherwise."""
        if not job.wants_host:
            self.withdraw(job)
        elif not job.ready:
            job.ready = True
            self._put(job, at)

    def withdraw(self, job: Job) -> None:
        """Removes a job from the index. Call it before changing what the job is filed under, and `refresh`
        afterwards."""
        if job.ready:
            job.ready = False
            self._take(job)

    def _put(self, job: Job, at: float) -> None:
        """Files a job under its priority, job class and user, creating each of these on demand."""
        priority, gates = job.spec.priority, self._limits.gates(job, self._quotas.most)
        level = self.levels.get(priority)
        if level is None:
            level = self.levels[priority] = PriorityLevel(priority)
            insort(self._priorities, -priority)
            self.fed_at.setdefault(priority, at)  # restored ones are there already
        job_class = level.classes.get((job.request, gates))
        if job_class is None:
            job_class = level.classes[job.request, gates] = JobClass(priority, job.request, gates)
            self.preempting += job.request.preempts
        usage = self._shares.usage(job.spec.user)
        queue = job_class.queues.get(usage.number)
        if queue is None:
            user_queues = level.user_queues(usage)
            if not user_queues.heads:
                self._queues_by_user.setdefault(usage.number, {})[user_queues] = None
            queue = job_class.queues[usage.number] = JobQueue(job_class, user_queues)
        queue.jobs.add(job.id)
        if not queue.head or job.id < queue.head:
            queue.user_queues.put(queue, job.id)
        job.queue = queue
        self.jobs += 1

    def _take(self, job: Job) -> None:
        """Removes a job from its queue, and then the queue, job class, user and priority level that this
        leaves empty."""
        queue: JobQueue = job.queue
        job.queue = None
        queue.jobs.remove(job.id)
        self.jobs -= 1
        if job.id == queue.head:
            queue.user_queues.put(queue, queue.jobs.first if queue.jobs else 0)
        if queue.jobs:
            return
        job_class, user_queues, number = queue.job_class, queue.user_queues, queue.usage.number
        level = user_queues.level
        del job_class.queues[number]
        if not job_class.queues:
            del level.classes[job_class.request, job_class.gates]
            self.preempting -= job_class.request.preempts
        if user_queues.heads:
            return
        level.drop(user_queues)
        del self._queues_by_user[number][user_queues]
        if not self._queues_by_user[number]:
            del self._queues_by_user[number]
        if not level.queues_by_user:
            del self.levels[level.priority], self.fed_at[level.priority]
            del self._priorities[bisect_left(self._priorities, -level.priority)]

    def fed(self, priority: int, at: float) -> None:
        """Records that a task of the priority was given to a host, which resets the clock that `starved` reads."""
        if priority in self.fed_at:
            self.fed_at[priority] = at

    def used(self, usage: UserUsage) -> None:
        """Marks a user whose usage has changed, so that `put_in_order` sorts them in again."""
        if usage.number in self._queues_by_user:
            self._moved.add(usage)

    def put_in_order(self) -> None:
        """Sorts the users whose usage has changed. That is done lazily, so call this before reading the order."""
        if self._shares.rebased:
            self._shares.rebased = False
            self._moved.clear()
            for level in self.levels.values():
                level.sort()
        for usage in self._moved:
            for user_queues in self._queues_by_user.get(usage.number, ()):
                user_queues.level.move(user_queues)
        self._moved.clear()

    def priorities(self) -> list[int]:
        """Returns each priority that has at least one ready job, highest first."""
        return [-negated for negated in self._priorities]

    @property
    def highest(self) -> int:
        """Returns the highest priority that has a ready job. Errors: IndexError when no job is ready."""
        return -self._priorities[0]

    def starved(self, now: float, age_s: float) -> list[int]:
        """Returns the ready priorities that have had no task started for `age_s`, highest first; none if
        `age_s` is 0."""
        if not age_s:
            return []
        return sorted((each for each, at in self.fed_at.items() if now - at >= age_s), reverse=True)

    def trim(self, user: str, at: float) -> None:
        """Drops a user's usage record if they have no ready job and their usage has decayed to nothing."""
        usage = self._shares.by_user.get(user)
        if usage is not None and usage.number not in self._queues_by_user:
            self._moved.discard(usage)
            self._shares.trim(user, at)

    def queues_of(self, usage: UserUsage) -> Iterator[JobQueue]:
        """Yields the queues of a user."""
        for user_queues in self._queues_by_user.get(usage.number, ()):
            for _, queue in user_queues.heads:
                yield queue

    def reclassify(self, job: Job, at: float) -> None:
        """Moves a ready job to another job class after its limits have changed, keeping its priority's `fed_at`."""
        fed_at = self.fed_at[job.spec.priority]
        self._take(job)
        self._put(job, at)
        self.fed_at[job.spec.priority] = fed_at


class SortedKeys:
    """A sorted set of distinct ints whose cost does not grow with its size: add, discard, rank and iteration.

    Keys stand in chunks of bounded length, so adding and removing move at most one chunk; a queue of a million jobs
    costs as little a job as one of ten.
    """

    __slots__ = ("_chunks", "_lasts", "_size")

    def __init__(self) -> None:
        self._chunks: list[list[int]] = []
        self._lasts: list[int] = []  #: the largest key of each chunk
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[int]:
        for chunk in self._chunks:
            yield from chunk

    @property
    def first(self) -> int:
        """Returns the smallest key. Errors: IndexError when there is none."""
        return self._chunks[0][0]

    def add(self, key: int) -> None:
        """Adds a key that is not in the set."""
        self._size += 1
        if not self._chunks:
            self._chunks.append([key])
            self._lasts.append(key)
            return
        at = min(bisect_left(self._lasts, key), len(self._chunks) - 1)
        chunk = self._chunks[at]
        if key > chunk[-1]:
            chunk.append(key)
        else:
            insort(chunk, key)
        self._lasts[at] = chunk[-1]
        if len(chunk) > 2 * _CHUNK:
            self._split(at)

    def remove(self, key: int) -> None:
        """Removes a key. Errors: KeyError when it is not in the set."""
        at = bisect_left(self._lasts, key)
        if at == len(self._chunks):
            raise KeyError(key)
        chunk = self._chunks[at]
        place = bisect_left(chunk, key)
        if chunk[place] != key:
            raise KeyError(key)
        del chunk[place]
        self._size -= 1
        if chunk:
            self._lasts[at] = chunk[-1]
        else:
            del self._chunks[at], self._lasts[at]

    def rank(self, key: int) -> int:
        """Returns how many keys are smaller."""
        at = bisect_left(self._lasts, key)
        smaller = sum(len(chunk) for chunk in self._chunks[:at])
        return smaller + (bisect_left(self._chunks[at], key) if at < len(self._chunks) else 0)

    def _split(self, at: int) -> None:
        """Splits a chunk that has grown too long in two, so that an insertion never moves many keys."""
        chunk = self._chunks[at]
        self._chunks[at : at + 1] = [chunk[:_CHUNK], chunk[_CHUNK:]]
        self._lasts[at : at + 1] = [chunk[_CHUNK - 1], chunk[-1]]
