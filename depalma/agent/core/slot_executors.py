"""Decides which attempt runs on which slot, and in which worker. [pure]

An executor runs attempts one after the other: it is a worker process, or the commands of one slot. It takes a slot as
long as it has something to do. Attempts wait in the order in which the leader assigned them. Short tasks are handed to
an executor several at a time, at most about `AHEAD_S` seconds of work; what has not started can be taken back.

The calls of a kept worker (`state/kept_workers.py`) wait in a queue of their own, because no other worker may run them.
It has at most one process at a time: a second one would find the memory of its GPU taken.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Iterable, Iterator
from itertools import chain, count, takewhile
from math import inf

from depalma.agent.core.events import (
    Action,
    ConfirmWorkersEnded,
    Launch,
    LocalAttempt,
    LocalJob,
    SendTasks,
    StartWorker,
    StopWorker,
)
from depalma.agent.core.worker_key import WorkerKey
from depalma.model import AttemptRef, JobSpec
from depalma.model.attempts.kept_workers import workers_end_with_job

#: Work handed ahead to an executor, in seconds and in tasks.
AHEAD_S = 0.05
AHEAD_TASKS = 128
#: A client's worker ends when it has had no call for so long, since its program may have died.
CLIENT_IDLE_S = 300.0
#: The driver renews no lease while it starts these. That takes 20 ms, or most of a second with 3 % of a core.
STARTS_AT_ONCE = 32


class SlotExecutor:
    """One worker process, or the commands of one slot."""

    __slots__ = (
        "ended_count", "head_since_s", "id", "idle_until_s", "key", "outdated", "queue", "ready", "recalling", "slot",
        "start_timed_out", "stopping", "suspended", "suspended_since_s", "weight",
    )  # fmt: skip

    def __init__(self, number: int, key: WorkerKey | None) -> None:
        self.id = number
        self.key = key  #: None = it runs commands, of anybody
        self.queue: deque[LocalAttempt] = deque()  #: handed over and not ended, oldest first; they start in this order
        self.slot = -1  #: -1 = idle
        self.weight = 0.0  #: how much of the slots it takes
        self.head_since_s = 0.0  #: when the first of the queue became the first
        self.ended_count = 0  #: attempts
        self.idle_until_s = inf  #: when it ends if it gets no other attempt
        self.ready = key is None  #: a worker has to start first
        self.start_timed_out = False
        self.recalling = False
        self.stopping = False
        self.suspended: set[str] = set()  #: the reasons
        self.suspended_since_s = 0.0
        self.outdated = False  #: it has imported old code, or lacks what new workers have: it ends when it is idle

    def suspend(self, reason: str, now: float) -> None:
        """Adds a reason for the suspension, and stops the clock by which time limits are counted."""
        if not self.suspended:
            self.suspended_since_s = now
        self.suspended.add(reason)

    def resume(self, reason: str, now: float) -> None:
        """Removes a reason for the suspension. After the last one, the suspended time is taken off the task's age."""
        if self.suspended:
            self.suspended.discard(reason)
            if not self.suspended:
                self.head_since_s += now - max(self.suspended_since_s, self.head_since_s)

    def takes_ahead(self, prefetch: int) -> bool:
        """Returns whether the executor is busy and may be handed another task, up to `prefetch` in all."""
        if not 0 < len(self.queue) < prefetch or self.stopping or self.recalling or self.suspended:
            return False
        # The next task of a worker would run under that lease, or wait for all calls of that pilot.
        return not (self.queue[0].asked_lease_s or self.queue[0].job.spec.pilots_of)

    def count_call(self, spec: JobSpec) -> None:
        """Counts one more call towards the most that a worker may run."""
        self.ended_count += 1
        self.outdated |= self.is_worker and 0 < spec.calls_per_worker <= self.ended_count

    @property
    def is_worker(self) -> bool:
        """Whether the executor is a worker process, and not the commands of a slot."""
        return self.key is not None


class SlotExecutors:
    """The slots, the executors and the queue. It decides; what is to be done is appended to `actions`."""

    def __init__(self, slots: int) -> None:
        self.slots = slots
        self.free_slots = list(range(slots - 1, -1, -1))
        self.load = 0.0  #: slots' worth of what runs; tasks that need less than a CPU share slots
        self._shrinking = False  #: slots are taken that there should not be
        self.waiting: deque[LocalAttempt] = deque()
        self._calls: dict[AttemptRef, deque[LocalAttempt]] = {}  #: what waits for each kept worker
        self.kept: dict[AttemptRef, SlotExecutor] = {}  #: the kept workers that have a process
        self._retired: set[AttemptRef] = set()  #: of these, those whose end the leader waits for
        self.by_id: dict[int, SlotExecutor] = {}
        self._idle: list[SlotExecutor] = []  #: workers, most recently used last
        self._next_id = 1
        self._last_call: LocalJob | None = None  #: the job of a single call that has ended last

    def resize(self, slots: int) -> None:
        """Changes the number of slots. Running attempts go on, and surplus slots disappear as they end."""
        self.slots = slots
        busy = {executor.slot for executor in self.by_id.values() if executor.slot >= 0}
        room = max(0, slots - len(busy))
        self._shrinking = room == 0 or any(slot >= slots for slot in busy)
        self.free_slots = [slot for slot in range(slots) if slot not in busy][:room][::-1]

    def _release_slot(self, executor: SlotExecutor) -> None:
        """Frees an executor's slot. While more slots are taken than the host has, the free list is rebuilt instead."""
        slot, executor.slot = executor.slot, -1
        self.load -= executor.weight
        if self._shrinking:
            self.resize(self.slots)
        else:
            self.free_slots.append(slot)

    def _take_slot(self, executor: SlotExecutor, weight: float) -> None:
        """Gives an executor a slot of its own; where tasks share slots there are more executors than slots."""
        executor.weight = weight
        self.load += weight
        if self.free_slots:
            executor.slot = self.free_slots.pop()
            return
        busy = {other.slot for other in self.by_id.values()}
        executor.slot = next(slot for slot in count(self.slots) if slot not in busy)
        self._shrinking = True

    def adopt(self, attempt: LocalAttempt, slot: int) -> SlotExecutor:
        """Registers a command that the previous agent left running on a slot, and returns its new executor."""
        executor = self._new_executor(None)
        executor.slot, executor.weight = slot, attempt.job.weight
        self.load += executor.weight
        self._give(executor, attempt, {})
        self.resize(self.slots)
        return executor

    def lend_slots(self, waiting: Container[AttemptRef]) -> list[SlotExecutor]:
        """Frees the slots of the executors whose attempts are `waiting` for nested tasks, and charges all others again.

        Returns the executors that have just begun to lend their slot.
        """
        fresh = []
        for executor in self.by_id.values():
            if executor.queue:
                weight = 0.0 if executor.queue[0].ref in waiting else executor.queue[0].job.weight
                if executor.weight and not weight:
                    fresh.append(executor)
                self.load += weight - executor.weight
                executor.weight = weight
        return fresh

    def stop_spare_workers(self, actions: list[Action]) -> None:
        """Ends the idle workers beyond two a slot, which nested tasks have needed."""
        for worker in self._idle[: -2 * self.slots]:
            self.stop(worker, 0.0, actions)

    def stop_abandoned_workers(self, now: float, actions: list[Action]) -> None:
        """Ends the workers whose client has not used them for a long time."""
        for worker in [worker for worker in self._idle if now >= worker.idle_until_s]:
            self.stop(worker, 0.0, actions)

    def queue_of(self, attempt: LocalAttempt) -> deque[LocalAttempt]:
        """Returns the queue in which an attempt waits."""
        name = attempt.argument.worker
        return self.waiting if name is None else self._calls.setdefault(name, deque())

    def all_waiting(self) -> Iterator[LocalAttempt]:
        """Yields the attempts of all queues."""
        return chain(self.waiting, *self._calls.values())

    def overdue(self, before_s: float) -> list[LocalAttempt]:
        """Returns the attempts that have waited since before a time for their kept worker, or for a slot."""
        queues = [*self._calls.values(), *(() if self.free_slots else (self.waiting,))]
        return [attempt for queue in queues for attempt in takewhile(lambda each: each.assigned_s < before_s, queue)]

    def retire(self, names: Iterable[AttemptRef], actions: list[Action]) -> None:
        """Ends kept workers for good, and confirms each when its process is gone."""
        for name in names:
            if name in self.kept:
                self._retired.add(name)
                self.stop(self.kept[name], 0.0, actions)
            else:
                actions.append(ConfirmWorkersEnded((name,)))

    def dispatch(self, now: float, actions: list[Action]) -> None:
        """Gives waiting attempts to free slots, and then hands short ones ahead to busy executors.

        It fills at most `STARTS_AT_ONCE` slots. The others are filled after the next events, at the latest by ticks.
        """
        if not (self.waiting or self._calls):
            return
        given: dict[int, list[LocalAttempt]] = {}
        self._feed_kept_workers(now, given, actions)
        while self.waiting and self.load + self.waiting[0].job.weight <= self.slots:
            if len(given) >= STARTS_AT_ONCE:
                break
            attempt = self.waiting.popleft()
            executor = self._executor_for(attempt, actions)
            self._take_slot(executor, attempt.job.weight)
            executor.head_since_s = now
            self._give(executor, attempt, given)
        else:
            while self.waiting and self._hand_ahead(self.waiting[0].job, given):
                pass
        self._feed_kept_workers(now, given, actions)  # Their calls may have been behind what has just started.
        for number, attempts in given.items():
            executor, batch = self.by_id[number], tuple(attempts)
            actions.append(SendTasks(number, batch) if executor.is_worker else Launch(number, executor.slot, batch))

    def _feed_kept_workers(self, now: float, given: dict[int, list[LocalAttempt]], actions: list[Action]) -> None:
        """Hands calls to their kept workers, but not past an older attempt that waits for a slot."""
        for name, calls in list(self._calls.items()):
            while calls and not (self.waiting and self.waiting[0].assigned_s < calls[0].assigned_s):
                worker = self._kept_worker_for(name, calls[0], now, actions)
                if worker is None:
                    break
                self._give(worker, calls.popleft(), given)
            if not calls:
                del self._calls[name]

    def _kept_worker_for(
        self, name: AttemptRef, call: LocalAttempt, now: float, actions: list[Action]
    ) -> SlotExecutor | None:
        """Returns the process of a kept worker, with a slot, if it can take the call now; otherwise None.

        A missing process is started. One that is outdated or has another key is stopped once it is idle.
        """
        worker, key = self.kept.get(name), call.worker_key
        assert key is not None
        if worker is not None and (worker.key != key or worker.outdated or worker.stopping):
            if not worker.queue:
                self.stop(worker, 0.0, actions)
            return None
        if worker is not None and worker.queue:
            return worker if worker.takes_ahead(call.job.prefetch) else None
        if self.load + call.job.weight > self.slots:
            return None
        if worker is None:
            worker = self.kept[name] = self._new_executor(key)
            actions.append(StartWorker(worker.id, key, call.job))
        self._take_slot(worker, call.job.weight)
        worker.head_since_s = now
        return worker

    def _hand_ahead(self, job: LocalJob, given: dict[int, list[LocalAttempt]]) -> bool:
        """Queues waiting attempts of a short job behind the tasks of busy executors. Returns whether it queued any."""
        # Each call of a `client.submit` loop is a new job, which is taken to be as short as the one before it.
        last = self._last_call
        measured = last if last is not None and _is_single_call(job) and job.spec.name == last.spec.name else job
        prefetch = measured.prefetch
        if prefetch <= 1:
            return False
        key = self.waiting[0].worker_key
        takers = [
            executor
            for executor in self.by_id.values()
            if executor.key == key
            and executor.takes_ahead(prefetch)
            and (measured is job or executor.queue[0].job.average_s < AHEAD_S)  # not behind one that has stalled
            and executor.weight == job.weight
        ]
        if not takers:
            return False
        if measured is not job:
            takers.sort(key=lambda executor: len(executor.queue))
        share = max(1, len(self.waiting) // len(takers))
        for executor in takers:
            for _ in range(min(share, prefetch - len(executor.queue))):
                if not self.waiting or self.waiting[0].job is not job or self.waiting[0].worker_key != key:
                    return True
                self._give(executor, self.waiting.popleft(), given)
        return True

    def _give(self, executor: SlotExecutor, attempt: LocalAttempt, given: dict[int, list[LocalAttempt]]) -> None:
        attempt.state = "sent"
        attempt.executor = executor.id
        executor.queue.append(attempt)
        given.setdefault(executor.id, []).append(attempt)

    def _executor_for(self, attempt: LocalAttempt, actions: list[Action]) -> SlotExecutor:
        """Returns an idle worker with the attempt's key, or a new executor.

        If there are two workers a slot already, the one that has been idle longest is stopped.
        """
        key = attempt.worker_key
        if key is None:
            return self._new_executor(None)
        for position in reversed(range(len(self._idle))):
            if self._idle[position].key == key:
                return self._idle.pop(position)
        if self._idle and sum(each.is_worker and not each.stopping for each in self.by_id.values()) >= 2 * self.slots:
            self.stop(self._idle[0], 0.0, actions)
        worker = self._new_executor(key)
        actions.append(StartWorker(worker.id, key, attempt.job))
        return worker

    def _new_executor(self, key: WorkerKey | None) -> SlotExecutor:
        executor = self.by_id[self._next_id] = SlotExecutor(self._next_id, key)
        self._next_id += 1
        return executor

    def stop(self, worker: SlotExecutor, grace_s: float, actions: list[Action]) -> None:
        """Ends a worker; until it is gone it gets nothing more."""
        if not worker.stopping:
            worker.stopping = True
            self._forget_idle(worker)
            actions.append(StopWorker(worker.id, grace_s))

    def _forget_idle(self, worker: SlotExecutor) -> None:
        if worker in self._idle:
            self._idle.remove(worker)

    def ended(self, attempt: LocalAttempt, now: float) -> None:
        """Takes an attempt off its executor."""
        executor = self.by_id[attempt.executor]
        executor.queue.remove(attempt)
        executor.head_since_s = now
        spec = attempt.job.spec
        if not spec.pilots_of:
            executor.count_call(spec)
        executor.idle_until_s = inf if workers_end_with_job(spec) else now + CLIENT_IDLE_S
        if _is_single_call(attempt.job):
            self._last_call = attempt.job
        if not executor.queue:
            self._became_idle(executor)

    def take_back(self, executor: SlotExecutor, attempts: list[LocalAttempt]) -> None:
        """Puts attempts that have not started back to the head of the queue, in their old order."""
        for attempt in reversed(attempts):
            executor.queue.remove(attempt)
            attempt.executor = -1
            attempt.state = "waiting"
            if not attempt.forced_outcome:
                self.queue_of(attempt).appendleft(attempt)
        if attempts and not executor.queue:
            self._became_idle(executor)

    def remove_worker(self, number: int, actions: list[Action]) -> None:
        """Forgets a worker that is gone and frees its slot."""
        worker = self.by_id.pop(number, None)
        if worker is not None:
            if worker.slot >= 0:
                self._release_slot(worker)
            self._forget_idle(worker)
            if worker.key is not None and (name := worker.key.kept) is not None:
                del self.kept[name]
                if name in self._retired:
                    self._retired.remove(name)
                    actions.append(ConfirmWorkersEnded((name,)))

    def drop_waiting(self, dropped: Iterable[LocalAttempt]) -> None:
        """Removes attempts from the queue."""
        gone = {id(attempt) for attempt in dropped}
        self.waiting = deque(attempt for attempt in self.waiting if id(attempt) not in gone)
        for name, calls in self._calls.items():
            self._calls[name] = deque(call for call in calls if id(call) not in gone)

    def _became_idle(self, executor: SlotExecutor) -> None:
        """Frees the slot of an executor whose queue is empty. A worker joins the idle pool, unless it is a kept one."""
        if executor.stopping:
            return  # its slot is free when its process is gone
        self._release_slot(executor)
        if executor.key is None:
            del self.by_id[executor.id]
        elif executor.key.kept is None:
            self._idle.append(executor)


def _is_single_call(job: LocalJob) -> bool:
    spec = job.spec
    return spec.function_pickle is not None and spec.count == 1 and not (spec.open or spec.gang)


def learn_duration(job: LocalJob, duration_s: float) -> None:
    """Updates a job's average duration, and from it how many tasks are handed ahead.

    One much longer task replaces the average at once; shorter ones lower it only gradually.
    """
    duration_s = max(duration_s, 1e-6)
    known = job.average_s
    job.average_s = duration_s if known < 0 or duration_s > 4 * known else 0.8 * known + 0.2 * duration_s
    # Members of a gang run at once, each in a slot of its own: none of them waits behind another one.
    # Nor may a call wait at a worker that is to end before it.
    is_one_by_one = job.spec.gang or job.spec.calls_per_worker or job.spec.pilots_of
    job.prefetch = 1 if is_one_by_one else max(1, min(AHEAD_TASKS, int(AHEAD_S / job.average_s)))
