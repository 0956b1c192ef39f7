"""A job and its tasks, with a method for each thing that can happen to them. [pure]

A waiting task is one byte; a running one has an `Attempt`; one that ended is a row of `Completions`. Only tasks that
needed more than one attempt have an `AttemptHistory`. The queue is a cursor (every queued task from it on was never
handed out) and a sorted list of those that came back.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from depalma.model import AttemptRef, Dependency, JobSpec, Payload, Report, TaskCounts, TaskState
from depalma.model.cards import recorded_use
from depalma.model.each_file import lacks_tasks
from depalma.model.environments import environment_key
from depalma.model.job_changes import spec_of_attempt
from depalma.model.jobs import Alternative, EachFile, spec_as
from depalma.model.output_tail import OutputTail
from depalma.model.storage_holds import StorageHold
from depalma.model.task_parts import slurm_index
from depalma.state.attempt_history import AttemptHistory, PastAttempt
from depalma.state.completions import Completions, FinishedTask, shared
from depalma.state.job_sources import JobSources
from depalma.state.queue.resource_requests import ResourceRequest, request_of
from depalma.state.resumption import Resumption
from depalma.state.steps import Steps, batches
from depalma.state.task_keys import TaskId, TaskKeys
from depalma.state.task_states import (
    ASSIGNED,
    BLOCKED,
    CANCELLED,
    FAILED,
    FINAL_CODES,
    LOST,
    PRUNED,
    QUEUED,
    RUNNING,
    SUCCEEDED,
    TIMED_OUT,
    UNBLOCKED,
    WORDS,
)
from depalma.state.unmet_needs import UnmetNeed

if TYPE_CHECKING:
    from depalma.state.cancelled_tasks import CancelledTasks
    from depalma.state.queue.gangs import GangRun

#: Longest error that is kept of a final attempt, and of one that was tried again; the end of it tells most.
MAX_ERROR = 16_384
MAX_PAST_ERROR = 1000
#: Most entries in the list of tasks that came back; with a million there, handing out one of them takes half a ms.
MAX_REQUEUED = 1_000

Chunk = tuple[int, int, Payload]  #: first position, count, packed arguments


class Attempt(Struct, gc=False, array_like=True):
    """One live execution of a task."""

    number: int
    host: str
    incarnation: str
    assigned_at: float
    started_at: float | None
    fence: int
    reason: str  #: why it was placed there
    gpus: tuple[int, ...] = ()  #: those of its host that it has, or has a part of
    alternative: int = 0  #: the number of its request (model/job_changes.py); 0 = the job's first
    lease_s: float = 0.0  #: how long it may go on without a leader, if that is longer than its host's lease
    gpu_parts: int = 0  #: its hundredths of that GPU, if it asked by memory
    worker: AttemptRef | None = None  #: the kept worker that runs it, and holds what it needs
    awaits_room: bool = False  #: it has ended and takes nothing any more, but its results are not stored yet


_TAKES_NOTHING = ResourceRequest("", "", 0, slots=0)


class Suspension(Struct, frozen=True, gc=False, array_like=True):
    """Who suspended a job, when, and why."""

    at: float
    by: str
    reason: str


class Reruns(NamedTuple):
    """The ways in which tasks may still run. `retry`, `submit --like` and the collection of blobs all go by this."""

    in_this_job: bool  #: now, after a retry, or because a result that only its host had is lost
    in_a_copy: bool  #: in a new job that `submit --like` makes


class Job:
    """A job's replicated record. Only log commands change it. `index` is a task's index; `position` counts from 0."""

    __slots__ = (
        "__weakref__",
        "_by_request",
        "added",
        "asleep",
        "awaiting_room",
        "blocked",
        "cancel_reason",
        "cancelled",
        "cancelled_by",
        "cancelling",
        "chunks",
        "code_index",
        "counted",
        "counts_pauses",
        "cursor",
        "delayed",
        "done",
        "earlier_requests",
        "exit_code_seen",
        "finished_at",
        "first",
        "first_bad",
        "gangs",
        "held",
        "histories",
        "id",
        "keeps_arguments",
        "keys",
        "login",
        "masks",
        "open",
        "paused_s",
        "paused_since",
        "queue",
        "ready",
        "removed",
        "request",
        "requeued",
        "resumes_despite_hold",
        "resumption",
        "revision",
        "running",
        "sources",
        "spec",
        "started_at",
        "states",
        "storage_hold",
        "submitted_at",
        "submitted_by",
        "suspension",
        "tally",
        "unmet",
        "unmet_need",
    )  # fmt: skip

    def __init__(self, job_id: int, spec: JobSpec, code_index: int, submitted_at: float) -> None:
        self.id = job_id
        self.spec = spec
        self.code_index = code_index  #: what its tasks run with, fixed at submission
        self.submitted_at = submitted_at
        self.submitted_by = ""  #: the user whose token submitted it; empty = its user is unauthenticated
        #: Who submitted it for another user with the shared token. Unproven, so it serves `last` and grants nothing.
        self.login = ""
        self.started_at: float | None = None  #: when its first task started, as far as reported
        self.finished_at: float | None = None
        #: A pause is a time in which a job has had a task come back for another attempt, and has none on a host.
        self.paused_since: float | None = None
        self.paused_s = 0.0  #: the sum of the pauses that are over
        self.counts_pauses = False  #: only if all masters could at its submission, so that they agree
        self.open = spec.open
        self.held = spec.hold
        self.suspension: Suspension | None = None  #: nothing begins, and what is on a host stands still
        self.cancelled = False  #: intent: tasks that still live are to be killed
        self.cancelled_by = ""
        self.removed = False  #: `rm` has freed its files, results and checkpoints, and only its record is left
        #: It has had `keep` since before any call succeeded, so none of its large arguments was ever given up.
        self.keeps_arguments = False
        self.cancel_reason = ""  #: set if no user cancelled it, but a failed dependency or a deadline
        self.unmet_need: UnmetNeed | None = None  #: what it has waited for in vain
        #: by index, why single tasks on hosts are to be killed; a new dict whenever some are added
        self.cancelling = NONE_CANCELLING
        #: first position and time of what was added together, if its tasks have start deadlines
        self.added: list[tuple[int, float]] = NOTHING_ADDED
        self.asleep = spec.start_at > submitted_at  #: its `start_at` is still in the future
        self.unmet = NOTHING_UNMET  #: the dependencies that are not met yet, as an ordered set
        self.masks = bytearray()  #: by position, a bit for each dependency between tasks that is unmet; empty = none
        self.blocked = 0  #: tasks that wait for tasks of other jobs, or for the time of their next attempt
        self.delayed: dict[int, float] = {}  #: by position, when the back-off of a blocked task ends
        self.first = spec.first_index
        self.request = request_of(spec, code_index)  #: what a task asks of its host
        self.revision = 0  #: counts the changes that agents have to know of
        self.earlier_requests: tuple[Alternative, ...] = ()  #: see model/job_changes.py
        self.gangs = {} if self.request.gang else NO_GANGS  #: those with members on hosts, by number
        self.ready = False  #: it is in `ReadyJobs`, which sets this and `queue`
        self.queue: Any = None  #: its `JobQueue` while it is ready
        self.counted = 0  #: tasks on hosts that limits and shares know of
        self.states = bytearray(spec.count)
        self.cursor = 0  #: the position from which queued tasks are found by searching `states`
        self.requeued: list[int] = []  #: sorted positions below the cursor
        #: live attempts by their `alternative` and `gpu_parts`; None until `on_hosts` needs it
        self._by_request: Counter[tuple[int, int]] | None = None
        self.running: dict[int, Attempt] = {}
        self.awaiting_room = 0  #: how many of these wait for room in the store
        self.storage_hold: StorageHold | None = None  #: derived, as is the next (queue/storage_holds.py)
        self.resumes_despite_hold = False  #: a queued task has run before, and may go on
        self.histories: dict[int, AttemptHistory] = {}  #: by position
        self.resumption: Resumption | None = None
        self.sources: JobSources | None = None
        self.keys = TaskKeys() if spec.reuse else None
        self.done = NOTHING_DONE  #: the outcomes of finished tasks, in order of completion
        self.tally = [0] * len(WORDS)  #: finished tasks by state
        self.exit_code_seen = 0  #: first exit code in order of completion that is not 0
        self.first_bad = -1  #: first task in that order that did not succeed and was not cancelled
        self.chunks: list[Chunk] = [(0, spec.count, spec.arguments)] if spec.arguments and spec.count else []

    # ------------------------------------------------------------ reading

    @property
    def total(self) -> int:
        """Returns the number of tasks known so far."""
        return len(self.states)

    @property
    def queued(self) -> int:
        """Returns how many tasks wait, held and blocked ones included."""
        return len(self.states) - len(self.running) - self.done.ended

    @property
    def is_final(self) -> bool:
        """Returns whether the job has ended. A retry or the recomputation of a lost result can revive it."""
        return self.finished_at is not None

    @property
    def waits_for_jobs(self) -> bool:
        """Returns whether the whole job waits for another job, as opposed to each task for its counterpart."""
        return bool(self.unmet) and not all(each.each for each in self.unmet)

    @property
    def awaits_tasks(self) -> bool:
        """Returns whether the job's tasks have yet to be found. Until then its first task stands for all of them.

        So it is cancelled, fails and is retried like any job.
        """
        return lacks_tasks(self.spec) and self.states[0] not in FINAL_CODES

    @property
    def seeks_files(self) -> bool:
        """Returns whether the job waits for nothing but the leader's search for the files that match its pattern."""
        own = self.spec.each_file
        if own is None or not own.pattern or not self.awaits_tasks:
            return False
        return not (self.held or self.suspension or self.asleep or self.waits_for_jobs)

    @property
    def waits(self) -> bool:
        """Returns whether the whole job waits: for its start time, for other jobs, or for its tasks to be found."""
        return self.asleep or self.waits_for_jobs or self.awaits_tasks

    @property
    def cancelled_for(self) -> int | None:
        """Returns the job whose end has cancelled this one, if there is such a job."""
        need = self.unmet_need
        return need.job if need is not None and need.kind == "job" else None

    @property
    def waits_for_storage(self) -> bool:
        """Returns whether none of its tasks may start until stored data is removed."""
        return self.awaiting_room > 0 or (self.storage_hold is not None and not self.resumes_despite_hold)

    @property
    def wants_host(self) -> bool:
        """Returns whether the job has a queued task that nothing of its own keeps from starting, and so is ready."""
        limit = self.spec.max_running
        if self.queued <= self.blocked or self.held or self.suspension or self.waits_for_storage:
            return False
        if limit and len(self.running) + (self.request.gang or 1) > limit:
            return False
        if self.asleep or (self.unmet and self.waits_for_jobs) or lacks_tasks(self.spec):
            return False
        return self.keys is None or not self.awaits_keys

    @property
    def awaits_keys(self) -> bool:
        """Returns whether tasks could start but for `reuse`: the leader has yet to compare them with earlier ones."""
        if self.keys is None or self.held or self.suspension or self.waits:
            return False
        return self.keys.first_due(self.states) >= 0

    def origin_of(self, index: int) -> TaskId | None:
        """Returns the task that has computed the result of a reused one; None for any other."""
        return self.keys.origin_of(index - self.first) if self.keys is not None else None

    @property
    def finished_order(self) -> Completions:
        """Returns the task indices in order of completion; only ever appended to."""
        return self.done

    def reruns(self, positions: range | None = None) -> Reruns:
        """Returns how any of the tasks at these positions, or else of the whole job, may still run.

        `in_this_job` means now, after a retry, or to compute a lost result again. `in_a_copy` means in a new job that
        `submit --like` makes.
        """
        if self.removed:
            return Reruns(in_this_job=False, in_a_copy=False)
        spec = self.spec
        in_a_copy = self.total == spec.count  # the specification lacks the tasks that were added later
        if self.is_final and self.tally[SUCCEEDED] + self.tally[PRUNED] == self.total:
            return Reruns(not spec.durable and not self.cancelled, in_a_copy)
        # Even a task that has succeeded runs again with its gang, or when its result is lost.
        if positions is None or self.request.gang or not spec.durable:
            return Reruns(True, in_a_copy)
        return Reruns(self.states.count(SUCCEEDED, positions.start, positions.stop) < len(positions), in_a_copy)

    def has(self, index: int) -> bool:
        """Returns whether there is a task of this index."""
        return 0 <= index - self.first < len(self.states)

    def array_index(self, index: int) -> int | None:
        """Returns the index that a task has in its array; None in a job where that is always its number."""
        if self.spec.indices:
            return self.spec.indices[index]
        tags = self.spec.tags
        return slurm_index(range(self.first, self.first + self.total), tags, index) if tags else None

    def no_such_task(self, index: int) -> str:
        """Returns the message for a task number that the job does not have."""
        if index in self.spec.indices:
            hint = f"the task with the array index {index} is {self.id}.{self.spec.indices.index(index)}"
        elif self.total:
            hint = f"it has {self.first} to {self.first + self.total - 1}"
        else:
            hint = "it has none"
        return f"job {self.id} has no task {index}; {hint}"

    def is_cancelled(self, index: int) -> bool:
        """Returns whether a task on a host is to be killed, and never to run again."""
        return self.cancelled or index in self.cancelling

    @property
    def pruning(self) -> dict[int, str]:
        """Returns, by index, why tasks on hosts are being pruned."""
        return self.resumption.pruning if self.resumption is not None else NONE_CANCELLING

    def counts(self) -> TaskCounts:
        """Returns the numbers of the job's tasks by state. Those that timed out count as failed."""
        tally = self.tally
        return TaskCounts(
            total=len(self.states),
            queued=self.queued,
            running=len(self.running),
            succeeded=tally[SUCCEEDED],
            failed=tally[FAILED] + tally[TIMED_OUT],
            cancelled=tally[CANCELLED],
            lost=tally[LOST],
            pruned=tally[PRUNED],
            reused=self.keys.reused if self.keys is not None else 0,
        )

    def state(self) -> TaskState:
        """Returns the state of the job as a whole: `running` while any task is on a host."""
        if self.finished_at is None:
            if self.suspension is not None:
                return "suspended"
            if self.running:
                return "running"
            if self.held:
                return "held"
            return "blocked" if self.waits or 0 < self.blocked == self.queued else "queued"
        tally = self.tally
        if tally[FAILED]:
            return "failed"
        if tally[TIMED_OUT]:
            return "timed_out"
        if tally[LOST]:
            return "lost"
        return "cancelled" if tally[CANCELLED] or self.cancelled else "succeeded"

    @property
    def exit_code(self) -> int | None:
        """Returns the exit code of a command job that has ended: the first that is not 0, else 0; None if unknown."""
        if self.spec.kind != "command" or self.finished_at is None:
            return None
        if self.exit_code_seen:
            return self.exit_code_seen
        return 0 if self.state() == "succeeded" else None

    def state_of(self, index: int) -> TaskState:
        """Returns the state of a task. Errors: IndexError when there is none of this index."""
        position = index - self.first
        if position < 0:
            raise IndexError(index)
        code = self.states[position]
        if code in FINAL_CODES:
            return WORDS[code]
        if self.suspension is not None:
            return "suspended"
        if code not in (QUEUED, BLOCKED):
            return WORDS[code]
        if self.held:
            return "held"
        return "blocked" if code == BLOCKED or self.waits else "queued"

    def last_attempt(self, index: int) -> int:
        """Returns the number of the task's last attempt, 0 when it had none."""
        attempt = self.running.get(index)
        if attempt is not None:
            return attempt.number
        done = self.done.find(index, "lost")
        if done is not None and done.attempt:
            return done.attempt
        history = self.histories.get(index - self.first)
        return history.last if history else 0

    def outcome(self, index: int) -> FinishedTask | None:
        """Returns the record of a finished task, None while it is not finished."""
        position = index - self.first
        if not 0 <= position < len(self.states) or self.states[position] not in FINAL_CODES:
            return None
        record = self.done.find(index, WORDS[self.states[position]])
        if self.removed and record is not None:
            directory = record.directory and replace(record.directory, files=0, files_bytes=0, names=())
            return replace(record, result=None, outputs=None, directory=directory)
        return record

    def end_of(self, index: int, number: int) -> tuple[str, OutputTail | None]:
        """Returns the final state and the output tail of a task's attempt `number`; `("", None)` if it is not on
        record.
        """
        done = self.outcome(index)
        if done is not None and done.attempt == number:
            return done.state, done.tail
        history = self.histories.get(index - self.first)
        past = history.attempt(number) if history is not None else None
        return (past.state, past.tail) if past is not None else ("", None)

    def argument_of(self, index: int) -> tuple[Payload | None, int]:
        """Returns the packed chunk that holds a task's argument, and its place in the chunk; (None, -1) if
        it has none."""
        position = index - self.first
        at = bisect_right(self.chunks, position, key=lambda chunk: chunk[0]) - 1
        if at >= 0:
            first, count, payload = self.chunks[at]
            if first <= position < first + count and not (self.removed and payload.digest):
                return payload, position - first
        return None, -1

    def request_of(self, attempt: Attempt) -> ResourceRequest:
        """Returns the slots and resources that an attempt holds. One that only waits for room in the store
        holds none."""
        return _TAKES_NOTHING if attempt.awaits_room else self._request(attempt.alternative, attempt.gpu_parts)

    def _request(self, number: int, gpu_parts: int) -> ResourceRequest:
        """Returns the request with this number: an alternative, a step of the memory range, or one from before a
        change.

        `gpu_parts` are the hundredths of a GPU that the attempt holds, if it asked by GPU memory.
        """
        if self.spec.memory_max_bytes or self.earlier_requests:
            request = request_of(self.spec_of(number), self.code_index)
        else:
            request = self.request.alternatives[number - 1] if number else self.request
        return request.sized(gpu_parts) if gpu_parts else request

    def spec_of(self, number: int) -> JobSpec:
        """Returns the specification with the resources of the request that has this number."""
        return spec_of_attempt(self.spec, self.earlier_requests, number)

    @property
    def request_number(self) -> int:
        """Returns the number under which a new attempt records the current `request` (`Attempt.alternative`)."""
        return len(self.earlier_requests) + self.memory_step

    def request_at(self, memory_step: int) -> ResourceRequest:
        """Returns what a task takes at a step of the job's range of memory."""
        spec = spec_as(self.spec, memory_step)
        return request_of(spec, self.code_index, self.request.environment, is_personal=self.request.is_personal)

    @property
    def memory_step(self) -> int:
        """Returns the step of its range of memory that `request` stands for."""
        return self.resumption.memory_step if self.resumption else 0

    @property
    def requests_differ(self) -> bool:
        """Returns whether attempts may hold other resources than `request` says, so that each must be counted by
        itself.
        """
        request = self.request
        return bool(request.alternatives or request.cards.shares or self.spec.memory_max_bytes or self.earlier_requests)

    def on_hosts(self) -> list[tuple[ResourceRequest, int]]:
        """Returns each request with the number of live attempts that hold it, except those that wait for the store."""
        if not self.requests_differ:
            return [(self.request, len(self.running) - self.awaiting_room)]
        if self._by_request is None:
            taking = (attempt for attempt in self.running.values() if not attempt.awaits_room)
            self._by_request = Counter((attempt.alternative, attempt.gpu_parts) for attempt in taking)
        return [(self._request(*key), count) for key, count in sorted(self._by_request.items()) if count]

    def positions_of(self, *codes: int, start: int = 0, stop: int | None = None) -> Iterator[int]:
        """Yields the positions of tasks in these states, state by state, at the cost of a byte search."""
        for code in codes:
            position = self.states.find(code, start, stop)
            while position >= 0:
                yield position
                position = self.states.find(code, position + 1, stop)

    def queued_positions(self) -> Iterator[int]:
        """Yields the positions of queued tasks in order. It is lazy, so a caller pays only for the tasks
        that it reads."""
        yield from self.requeued
        find = self.states.find
        position = find(QUEUED, self.cursor)
        while position >= 0:
            yield position
            position = find(QUEUED, position + 1)

    # ------------------------------------------------------------ the whole job

    def set_submitter(self, name: str) -> None:
        """Records whose token has submitted a new job. That decides whose sandbox and environment its tasks need."""
        self.submitted_by = name
        if name or self.spec.project is not None or self.spec.image is not None:
            environment = environment_key(self.spec, authenticated=bool(name))
            self.request = request_of(self.spec, self.code_index, environment, is_personal=bool(name))

    def change_spec(self, changes: Mapping[str, object]) -> None:
        """Replaces fields of the spec.

        It leaves `request` alone, so the caller must renew that if it depends on them.
        """
        self.spec = replace(self.spec, **changes)

    def ensure_resumption(self) -> Resumption:
        """Returns the record of what tasks carry between attempts, such as checkpoints, creating it on first use."""
        if self.resumption is None:
            self.resumption = Resumption()
        return self.resumption

    def checkpoint_number(self, index: int) -> int:
        """Returns the version number of a task's newest checkpoint; 0 if it has none."""
        kept = self.resumption.checkpoints.get(index) if self.resumption else None
        return kept.newest.number if kept and kept.newest else 0

    def remove(self) -> None:
        """Marks an ended job as removed, so that its files, results and checkpoints are freed. Its printed output
        stays.
        """
        self.removed = True
        if self.resumption is not None:
            self.resumption.checkpoints = {}

    def close(self) -> None:
        """Lets no further tasks be added."""
        self.open = False

    def hold(self) -> bool:
        """Keeps the job's queued tasks from starting until `release`. Returns False if the job was held already."""
        changed, self.held = not self.held, True
        return changed

    def release(self) -> bool:
        """Ends `hold`; returns whether the job was held."""
        changed, self.held = self.held, False
        return changed

    def suspend(self, suspension: Suspension) -> bool:
        """Starts nothing more and stops what is on hosts; returns False if the job is suspended already."""
        if self.suspension is not None:
            return False
        self.suspension = suspension
        return True

    def resume(self) -> bool:
        """Ends `suspend`; returns whether the job was suspended."""
        changed, self.suspension = self.suspension is not None, None
        return changed

    def wake(self) -> None:
        """Ends the wait for its start time."""
        self.asleep = False

    def cancel(self, at: float, by: str = "", reason: str = "", need: UnmetNeed | None = None) -> Steps[int]:
        """Cancels what waits, and marks the job so that what is on hosts is killed; returns how many tasks waited."""
        self.cancelled, self.cancelled_by, self.cancel_reason, self.unmet_need = True, by, reason, need
        self.open, self.suspension = False, None
        return (yield from self._cancel_queued(at))

    def reopen(self, positions: Iterable[int]) -> Steps[int]:
        """Queues these ended tasks again, with all of their retries; returns how many. `positions` may be lazy."""
        count = 0
        for batch in batches(positions):
            yield from self.revive()
            self.first_bad, self.exit_code_seen = -1, 0
            for position in batch:
                self.reopen_task(position)
                history = self.histories.get(position)
                if history is not None:
                    history.renew_retries()
            count += len(batch)
            yield
        return count

    def revive(self) -> Steps[None]:
        """Makes an ended job live again, so that some of its tasks can rerun. Does nothing to a live job."""
        if self.is_final:
            yield from self.done.unseal()
            self.paused_since = self.finished_at if self.counts_pauses and self.started_at is not None else None
            self.finished_at = None

    def end(self, at: float) -> None:
        """Records that the job has ended, and frees the memory that only a live job needs."""
        self.finished_at, self.suspension = at, None
        self.running, self._by_request = {}, None
        self.done.seal()
        self._end_pause(at)

    def _begin_pause_if_idle(self, at: float) -> None:
        """Starts the clock of a pause if the job has begun, and now has queued tasks but none on a host.

        The pauses add up to the time in which the job has only waited for retries.
        """
        if self.counts_pauses and not self.running and self.queued and self.started_at is not None:
            self.paused_since = at

    def _end_pause(self, at: float) -> None:
        """Adds the current wait for a retry, if there is one, to `paused_s`, and stops its clock."""
        self.paused_s, self.paused_since = self.paused_until(at), None

    def paused_until(self, at: float) -> float:
        """Returns for how long the job has only waited for retries, including a wait that still lasts."""
        return self.paused_s if self.paused_since is None else self.paused_s + max(0.0, at - self.paused_since)

    # ------------------------------------------------------------ waiting for other jobs

    def wait_for(self, after: tuple[Dependency, ...]) -> None:
        """Sets the unmet dependencies of a job, and blocks its tasks if each waits for the task of equal index in
        another job. An empty `after` clears the dependencies.
        """
        self.unmet = dict.fromkeys(after) or NOTHING_UNMET
        each = sum(one.each for one in after)
        if each and self.states:
            self.block((1 << each) - 1)

    def wait_again(self, positions: Iterable[int], at: float) -> Steps[int]:
        """Undoes the cancellation of a job and of these tasks, and restores their dependencies, for a retry.

        The range of cancelled tasks always comes back too. Returns how many tasks wait again.
        """
        after, queued = self.spec.after, self.queued
        yield from self.revive()
        self.unmet = dict.fromkeys(one for one in after if one.each or self.cancelled or one in self.unmet)
        mask = (1 << sum(one.each for one in after)) - 1
        if mask and not self.masks:
            self.masks = bytearray(self.total)
        yield from self._reopen_range(mask)
        for batch in batches(positions):
            for position in batch:
                self.reopen_task(position, wait=bool(mask))
                if mask:
                    self.masks[position] = mask
            yield
        if self.cancelled:
            self.cancelled, self.cancel_reason, self.asleep = False, "", self.spec.start_at > at
            self.unmet_need = None
        return self.queued - queued

    def _reopen_range(self, mask: int) -> Steps[None]:
        """Queues the range of cancelled tasks again, or blocks its tasks if `mask` names dependencies on
        other tasks."""
        if self.keys is not None:
            self.keys.note_queued(0)
        if self.done.bulk_count and not mask:
            self.cursor = self.total - self.done.bulk_count
        while self.done.bulk_count:
            indices = self.done.withdraw_from_range()
            positions = slice(indices.start - self.first, indices.stop - self.first)
            self.states[positions] = bytes([BLOCKED if mask else QUEUED]) * len(indices)
            self.tally[CANCELLED] -= len(indices)
            if mask:
                self.masks[positions] = bytes([mask]) * len(indices)
                self.blocked += len(indices)
            yield

    def met(self, dependency: Dependency) -> None:
        """Removes a dependency that has been met."""
        del self.unmet[dependency]
        if not self.unmet:
            self.unmet = NOTHING_UNMET  # an emptied dict keeps its memory

    def block(self, mask: int) -> None:
        """Blocks every task of a new job. Each bit of `mask` stands for one dependency on a task of equal index."""
        total = len(self.states)
        self.masks = bytearray([mask]) * total
        self.states = bytearray([BLOCKED]) * total
        self.blocked = self.cursor = total

    def met_by_task(self, position: int, bit: int) -> None:
        """Clears one dependency bit of a blocked task, and queues the task if no bit is left."""
        self.masks[position] &= ~bit
        if not self.masks[position]:
            self.unblock(position)

    # ------------------------------------------------------------ its tasks

    def add_tasks(self, count: int, arguments: Payload) -> int:
        """Appends queued tasks; returns the index of the first."""
        position = len(self.states)
        self.states.extend(bytes(count))
        self.chunks.append((position, count, arguments))
        return self.first + position

    def take_tasks(self, count: int, arguments: Payload, each_file: EachFile | None = None) -> None:
        """Gives a job that `awaits_tasks` its tasks, as if it had been submitted with them and with `each_file`.

        If each task waits for one of another job, the new ones are blocked, and the caller applies what has ended.
        """
        self.change_spec({"count": count, "arguments": arguments, "each_file": each_file or self.spec.each_file})
        self.chunks = [(0, count, arguments)]
        mask = (1 << sum(one.each for one in self.spec.after)) - 1
        self.states.extend(bytes([BLOCKED if mask else QUEUED]) * (count - 1))
        if mask:
            self.masks = (self.masks or bytearray(1)) + bytes([mask]) * (count - 1)
            self.blocked += count - 1
            if self.cursor:
                self.cursor = count

    def note_added(self, position: int, at: float) -> None:
        """Records when the tasks from `position` on were added, since their start deadline counts from then."""
        if self.added is NOTHING_ADDED:
            self.added = []
        self.added.append((position, at))

    def assign(self, index: int, attempt: Attempt) -> None:
        """Takes a queued task out of the queue and gives it to a host."""
        position = index - self.first
        self.states[position] = ASSIGNED
        self.running[index] = attempt
        if self.paused_since is not None:
            self._end_pause(attempt.assigned_at)
        if self._by_request is not None:
            self._by_request[attempt.alternative, attempt.gpu_parts] += 1
        cursor = self.cursor
        if position == cursor:
            nxt = self.states.find(QUEUED, cursor + 1)
            self.cursor = len(self.states) if nxt < 0 else nxt
        elif position < cursor:
            del self.requeued[bisect_left(self.requeued, position)]

    def start(self, index: int, attempt: Attempt, started_at: float) -> None:
        """Records that an assigned attempt runs."""
        self.states[index - self.first] = RUNNING
        attempt.started_at = started_at
        if self.started_at is None:
            self.started_at = started_at

    def await_room(self, attempt: Attempt) -> None:
        """Records that a live attempt has ended, and only waits for room in the store."""
        attempt.awaits_room, attempt.gpus, attempt.worker = True, (), None
        self.awaiting_room += 1
        self._by_request = None

    def finish_task(self, index: int, code: int, attempt: Attempt, report: Report, at: float) -> None:
        """Records a task's final outcome from the report of its live attempt. The caller frees the host's resources."""
        self.states[index - self.first] = code
        del self.running[index]
        if attempt.awaits_room:
            self.awaiting_room -= 1
        elif self._by_request is not None:
            self._by_request[attempt.alternative, attempt.gpu_parts] -= 1
        if self.cancelling:
            self.cancelling.pop(index, None)
        if self.resumption is not None:
            self.resumption.pruning.pop(index, None)
        self.tally[code] += 1
        self._has_ended()
        done = self.done
        started = attempt.started_at if report.started_at is None else report.started_at
        outcome = (
            attempt.number,
            attempt.host,
            report.exit_code,
            report.signal,
            report.error if len(report.error) <= MAX_ERROR else "…" + report.error[-MAX_ERROR:],
            report.code_index,
            report.code_digest,
            attempt.reason,
            report.error_code,
            report.outputs,
            attempt.alternative,
            report.directory,
            report.values,
            recorded_use(report.gpu, attempt.gpu_parts) if attempt.gpus or attempt.awaits_room else None,
            report.warnings,
            None,  # Only a task that never left the queue has an unmet need.
            report.checkpoint_problem,
            report.exception,
        )
        finished = at if report.finished_at is None else report.finished_at
        done.add(index, outcome, started, finished, report.result, report.tail)
        if report.usage is not None:
            done.add_usage(*report.usage)
        if self.started_at is None:
            self.started_at = attempt.assigned_at if started is None else started
        if code not in (SUCCEEDED, PRUNED):
            self._note_bad(index, code, report)
        if self.histories:
            self._begin_pause_if_idle(at)

    def requeue(
        self,
        index: int,
        attempt: Attempt,
        report: Report,
        word: str,
        at: float,
        reason: str = "",
        *,
        wait: bool = False,
    ) -> None:
        """Moves a task's live attempt into its history with the state `word`, and queues the task again.

        `reason` is recorded if the report has no error. With `wait`, the task is blocked until `unblock`.
        """
        del self.running[index]
        if attempt.awaits_room:
            self.awaiting_room -= 1
        elif self._by_request is not None:
            self._by_request[attempt.alternative, attempt.gpu_parts] -= 1
        started = attempt.started_at if report.started_at is None else report.started_at
        finished = at if report.finished_at is None else report.finished_at
        error, tail = (report.error or reason)[-MAX_PAST_ERROR:], shared(report.tail)
        gpu = recorded_use(report.gpu, attempt.gpu_parts)
        past = PastAttempt(
            attempt.number, attempt.host, word, started, finished, error, tail, attempt.alternative, gpu, report.fault,
            report.checkpoint_problem,
        )  # fmt: skip
        self._put_back(index - self.first, past, wait=wait)
        self.histories[index - self.first].keep_values(report.values)
        self.histories[index - self.first].count_setback(at)
        self._begin_pause_if_idle(at)

    def reopen_task(self, position: int, *, reason: str = "", wait: bool = False) -> int:
        """Queues a finished task again, and moves its last attempt into its history. Returns that attempt's number.

        A `reason` replaces the attempt's recorded error. With `wait`, the task is blocked until `unblock`.
        """
        code, index = self.states[position], self.first + position
        record = self.done.find(index, WORDS[code])
        assert record is not None, f"task {self.id}.{index} has not ended"
        self.done.withdraw(index)
        self.tally[code] -= 1
        past = None
        if record.host:
            error, times = (reason or record.error)[-MAX_PAST_ERROR:], (record.started_at, record.finished_at)
            past = PastAttempt(
                record.attempt, record.host, record.state, *times, error, record.tail, record.alternative, record.gpu,
                checkpoint_problem=record.checkpoint_problem,
            )  # fmt: skip
        self._put_back(position, past, wait=wait)
        if past is not None:
            self.histories[position].keep_values(record.values)
        return record.attempt

    def _put_back(self, position: int, past: PastAttempt | None, *, wait: bool) -> None:
        """Queues a task again, or blocks it with `wait`, and adds the `past` attempt to its history."""
        if wait:
            self.states[position] = BLOCKED
            self.blocked += 1
        else:
            self._queue(position)
        if past is not None:
            history = self.histories.get(position)
            if history is None:
                history = self.histories[position] = AttemptHistory(0, 0, [])
            history.last = past.number
            history.add(past)

    def _queue(self, position: int) -> None:
        """Queues a task again. When many have come back, the cursor goes back to the first of them instead."""
        self.states[position] = QUEUED
        if self.keys is not None:
            self.keys.note_queued(position)
        if position < self.cursor:
            insort(self.requeued, position)
            if len(self.requeued) > MAX_REQUEUED:
                self.cursor, self.requeued = self.requeued[0], []

    def use_retry(self, position: int, code: int) -> AttemptHistory:
        """Charges a requeued task one retry of the kind `code` (FAILED, TIMED_OUT or LOST). Returns its history."""
        history = self.histories[position]
        if code == LOST:
            history.losses += 1
        else:
            history.failures += 1
            history.timeouts += code == TIMED_OUT
        return history

    def delay(self, position: int, until: float) -> None:
        """Blocks a requeued task for its back-off. The caller sets the timer that unblocks it at `until`."""
        if position < self.cursor:
            del self.requeued[bisect_left(self.requeued, position)]
        self.states[position] = BLOCKED
        self.blocked += 1
        self.delayed[position] = until

    def block_queued(self, positions: list[int]) -> None:
        """Takes queued tasks out of the queue until `unblock`."""
        for position in positions:
            if position < self.cursor:
                del self.requeued[bisect_left(self.requeued, position)]
            self.states[position] = BLOCKED
        self.blocked += len(positions)
        queued = self.states.find(QUEUED, self.cursor)  # `assign` moves the cursor only from a queued task on
        self.cursor = len(self.states) if queued < 0 else queued

    def unblock(self, position: int) -> None:
        """Queues a blocked task."""
        self.blocked -= 1
        self.delayed.pop(position, None)
        self._queue(position)

    def cancel_waiting(self, positions: list[int], at: float, reason: str = "", need: UnmetNeed | None = None) -> None:
        """Cancels tasks that are queued or blocked."""
        self._end_waiting(positions, CANCELLED, at, reason, need)

    def prune_blocked(self, positions: list[int], at: float, reason: str, need: UnmetNeed) -> None:
        """Ends blocked tasks as pruned, because what they have waited for was."""
        self._end_waiting(positions, PRUNED, at, reason, need)

    def fail_queued(self, positions: list[int], at: float, error: str) -> None:
        """Fails one or more queued tasks without an attempt."""
        self._end_waiting(positions, FAILED, at, error)
        if self.first_bad < 0:
            self.first_bad = self.first + positions[0]
        queued = self.states.find(QUEUED, self.cursor)
        self.cursor = len(self.states) if queued < 0 else queued

    def take_result(self, index: int, earlier: Job, earlier_index: int, at: float) -> None:
        """Lets a queued task succeed without running, with the result, files, values and output of another."""
        position = index - self.first
        self._has_ended()
        self.states[position] = SUCCEEDED
        self.tally[SUCCEEDED] += 1
        self.done.add_copy(index, earlier.done, earlier_index, at)
        if position < self.cursor:
            del self.requeued[bisect_left(self.requeued, position)]
        elif position == self.cursor:
            queued = self.states.find(QUEUED, position)
            self.cursor = len(self.states) if queued < 0 else queued

    def _end_waiting(
        self, positions: list[int], code: int, at: float, reason: str, need: UnmetNeed | None = None
    ) -> None:
        """Ends queued or blocked tasks in the state `code`, and records their outcomes without an attempt."""
        if not positions:
            return
        self._has_ended()
        states, masks = self.states, self.masks
        for position in positions:
            if states[position] == BLOCKED:
                self.blocked -= 1
                if masks:
                    masks[position] = 0
            elif position < self.cursor:
                del self.requeued[bisect_left(self.requeued, position)]
            states[position] = code
        self.tally[code] += len(positions)
        for history, alike in groupby(positions, self.histories.get):
            indices = [self.first + position for position in alike]
            self.done.add_cancelled(indices, history.last if history else 0, reason, at, need)

    def cancel_tasks(
        self, positions: Iterable[int], reason: str, cancelled: CancelledTasks, need: UnmetNeed | None = None
    ) -> Steps[None]:
        """Cancels those of the tasks that wait, and marks those on hosts to be killed."""
        on_hosts: dict[int, str] = {}
        for batch in batches(positions):
            waiting = []
            for position in batch:
                if self.states[position] in (QUEUED, BLOCKED):
                    self.delayed.pop(position, None)
                    waiting.append(position)
                elif self.first + position in self.running:
                    on_hosts[self.first + position] = reason
            cancelled.cancel(waiting, reason, need)
            yield
        if on_hosts:
            self.cancelling = on_hosts | self.cancelling
        queued = self.states.find(QUEUED, self.cursor)  # `assign` moves the cursor only from a queued task on
        self.cursor = len(self.states) if queued < 0 else queued

    def _cancel_queued(self, at: float) -> Steps[int]:
        """Cancels all queued and blocked tasks, and returns their number.

        The unbroken run of queued tasks at the job's end is stored as one range, so that a huge job needs no row per
        task.
        """
        count = self.queued
        if not count:
            return 0
        self._has_ended()
        if self.blocked:
            self.states = self.states.translate(UNBLOCKED)
            self.requeued, self.cursor, self.blocked, self.masks = [], 0, 0, bytearray()
            self.delayed = {}
        self.cancel_waiting(self.requeued.copy(), at)
        # The rest was never handed out: single holes between those that were, and one stretch to the end.
        stretch = max(self.cursor, len(self.states.rstrip(bytes([QUEUED]))))
        for holes in batches(self.positions_of(QUEUED, start=self.cursor, stop=stretch)):
            self.cancel_waiting(holes, at)
            yield
        rest = len(self.states) - stretch
        self.states[stretch:] = bytes([CANCELLED]) * rest
        self.done.add_range(self.first + stretch, rest, at)
        self.tally[CANCELLED] += rest
        self.cursor = len(self.states)
        return count

    def _has_ended(self) -> None:
        """Gives the job its own `Completions` before its first task ends. Until then, jobs share an empty one."""
        if self.done is NOTHING_DONE:
            self.done = Completions(self.first)

    def _note_bad(self, index: int, code: int, report: Report) -> None:
        """Remembers the job's first failed task and its first nonzero exit code. A signal counts as 128 plus its
        number.
        """
        if self.first_bad < 0 and code != CANCELLED:
            self.first_bad = index
        if not self.exit_code_seen:
            self.exit_code_seen = report.exit_code or (128 + report.signal if report.signal else 0)


#: Empty containers that all jobs share, to save memory. They must never be changed.
NO_GANGS: dict[int, GangRun] = {}
NOTHING_UNMET: dict[Dependency, None] = {}
NONE_CANCELLING: dict[int, str] = {}
#: Stands for "no task has ended yet", so that a queued job has no columns; never appended to.
NOTHING_DONE = Completions(0)
#: Shared by all jobs whose tasks have no start deadlines; never changed.
NOTHING_ADDED: list[tuple[int, float]] = []
