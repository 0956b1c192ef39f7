"""What the state holds of a job and its tasks, and what follows from that. `jobs.py` adds the changes. [pure]

A waiting task is one byte; a running one has an `Attempt`; one that ended is a row of `Completions`. Only tasks that
needed more than one attempt have an `AttemptHistory`. The queue is a cursor (every queued task from it on was never
handed out) and a sorted list of those that came back.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from depalma.master.state.attempt_history import AttemptHistory
from depalma.master.state.completions import Completions, FinishedTask
from depalma.master.state.job_sources import JobSources
from depalma.master.state.pairs import Pairs
from depalma.master.state.queue.resource_requests import ResourceRequest, request_of
from depalma.master.state.resumption import Resumption
from depalma.master.state.task_keys import TaskId, TaskKeys
from depalma.master.state.task_states import (
    BLOCKED,
    COUNTED_AS,
    DONE_CODES,
    FINAL_CODES,
    QUEUED,
    SUCCEEDED,
    UNDONE_CODES,
    WORDS,
)
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import AttemptRef, Dependency, JobSpec, Payload, TaskCounts, TaskState
from depalma.model.attempts.pilots import CallCounts
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.data.each_file import lacks_tasks
from depalma.model.data.storage_holds import StorageHold
from depalma.model.data.task_parts import slurm_index
from depalma.model.jobs import Alternative, spec_as
from depalma.model.output.tail import OutputTail
from depalma.model.submission.job_changes import spec_of_attempt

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
    alternative: int = 0  #: the number of its request (model/submission/job_changes.py); 0 = the job's first
    lease_s: float = 0.0  #: how long it may go on without a leader, if that is longer than its host's lease
    gpu_parts: int = 0  #: its hundredths of that GPU, if it asked by memory
    worker: AttemptRef | None = None  #: the kept worker that runs it, and holds what it needs
    awaits_room: bool = False  #: it has ended and takes nothing any more, but its results are not stored yet
    #: At most one for each outcome. They are sorted, so that it makes no difference to the state which came first.
    stop_orders: tuple[StopOrder, ...] = ()

    def add_stop_order(self, order: StopOrder) -> None:
        """Adds an order, in place of any with the same outcome."""
        others = [other for other in self.stop_orders if other.outcome != order.outcome]
        self.stop_orders = tuple(sorted([*others, order]))


_TAKES_NOTHING = ResourceRequest("", "", 0, slots=0)


class Suspension(Struct, frozen=True, gc=False, array_like=True):
    """Who suspended a job, when, and why."""

    at: float
    by: str
    reason: str


class GangRun(Struct, gc=False, array_like=True):
    """One run of a gang: from when its members were given to hosts until none of them is on one any more."""

    hosts: tuple[str, ...]  #: of its members, in order of rank
    live: int  #: members that are on their hosts
    ending: str = ""  #: why the rest is to end, with a member's error; empty = all is well so far
    again: bool = False  #: the whole gang is run again then
    code: int = 0  #: and has used up a retry of this kind (FAILED, TIMED_OUT, LOST); 0 = of none
    unwritten_outputs: tuple[int, ...] = ()  #: those that the reports of all ended members have in common


class Reruns(NamedTuple):
    """The ways in which tasks may still run. `retry`, `submit --like` and the collection of blobs all go by this."""

    in_this_job: bool  #: now, or after a retry
    in_a_copy: bool  #: in a new job that `submit --like` makes


class JobRecord:
    """The fields of a `Job`, and all that only reads them. `index` is a task's index; `position` counts from 0."""

    __slots__ = (
        "__weakref__",
        "_by_request",
        "added",
        "asleep",
        "awaiting_room",
        "blocked",
        "calls",
        "cancel_reason",
        "cancelled",
        "cancelled_by",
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
        "pairs",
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
        #: first position and time of what was added together, if its tasks have start deadlines
        self.added: list[tuple[int, float]] = NOTHING_ADDED
        self.asleep = spec.start_at > submitted_at  #: its `start_at` is still in the future
        self.unmet = NOTHING_UNMET  #: the dependencies that are not met yet, as an ordered set
        self.masks = bytearray()  #: by position, a bit for each dependency between tasks that is unmet; empty = none
        #: By followed job, where partners are not those of equal index. None until the leader has compared the names.
        self.pairs = None if spec.after and any(one.by_name for one in spec.after) else NO_PAIRS
        self.blocked = 0  #: tasks that wait for tasks of other jobs, or for the time of their next attempt
        self.delayed: dict[int, float] = {}  #: by position, when the back-off of a blocked task ends
        self.first = spec.first_index
        self.request = request_of(spec, code_index)  #: what a task asks of its host
        self.revision = 0  #: counts the changes that agents have to know of
        self.earlier_requests: tuple[Alternative, ...] = ()  #: see model/submission/job_changes.py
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
        self.calls = CallCounts() if spec.pilots_of else None  #: by its ended pilots, or by its program's word
        self.keys = TaskKeys() if spec.reuse else None
        self.done = NOTHING_DONE  #: the outcomes of finished tasks, in order of completion
        self.tally = [0] * len(WORDS)  #: finished tasks by state
        self.exit_code_seen = 0  #: first exit code in order of completion that is not 0
        self.first_bad = -1  #: first task in that order that did not succeed and was not cancelled
        self.chunks: list[Chunk] = [(0, spec.count, spec.arguments)] if spec.arguments and spec.count else []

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
        """Returns whether the job has ended. A retry can revive it."""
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

    def partners_in(self, source: JobRecord, index: int) -> Sequence[int]:
        """Returns the indices of the tasks that a task waits for, in a job that this one follows task by task.

        They are in order. There are none until the job is paired, and none of its tasks starts before that.
        """
        if self.pairs is None:
            return ()
        if (pairs := self.pairs.get(source.id)) is None:
            return (index,)
        return [source.first + position for position in pairs.partners_of(index - self.first)]

    def origin_of(self, index: int) -> TaskId | None:
        """Returns the task that has computed the result of a reused one; None for any other."""
        return self.keys.origin_of(index - self.first) if self.keys is not None else None

    @property
    def finished_order(self) -> Completions:
        """Returns the task indices in order of completion; only ever appended to."""
        return self.done

    def reruns(self, positions: range | None = None) -> Reruns:
        """Returns how any of the tasks at these positions, or else of the whole job, may still run.

        `in_this_job` means now or after a retry. `in_a_copy` means in a new job that `submit --like` makes.
        """
        if self.removed:
            return Reruns(in_this_job=False, in_a_copy=False)
        in_a_copy = self.total == self.spec.count  # the specification lacks the tasks that were added later
        if self.is_final and sum(self.tally[code] for code in DONE_CODES) == self.total:
            return Reruns(False, in_a_copy)
        if positions is None or self.request.gang:  # Even a task that has succeeded runs again with its gang.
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
        return self.cancelled or bool(self.stop_reason(index, "cancelled"))

    def stop_reason(self, index: int, outcome: str) -> str:
        """Returns why a task's live attempt has an order of its own to stop with this outcome; empty if it has none."""
        attempt = self.running.get(index)
        for order in attempt.stop_orders if attempt is not None else ():
            if order.outcome == outcome:
                return order.reason
        return ""

    def counts(self) -> TaskCounts:
        """Returns the numbers of the job's tasks by what their states are counted as."""
        ended: dict[str, int] = {}
        for code, count in COUNTED_AS.items():
            if number := self.tally[code]:
                ended[count] = ended.get(count, 0) + number
        return TaskCounts(
            total=len(self.states),
            queued=self.queued,
            running=len(self.running),
            reused=self.keys.reused if self.keys is not None else 0,
            **ended,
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
        if (calls := self.deciding_calls) is not None:
            return "cancelled" if self.cancelled else calls.state()
        for code in UNDONE_CODES:
            if self.tally[code]:
                return WORDS[code]
        return "cancelled" if self.cancelled else "succeeded"

    @property
    def deciding_calls(self) -> CallCounts | None:
        """The calls of a job of pilots, which decide its end unless the cluster has ended it for a reason."""
        return None if self.cancel_reason else self.calls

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
        # Outputs that the job has not named are all the files that the task has left.
        if record is not None and (self.removed or (record.outputs is not None and not self.spec.outputs)):
            directory = record.directory and replace(record.directory, files=0, files_bytes=0, names=())
            record = replace(record, directory=directory)
            return replace(record, result=None, outputs=None) if self.removed else record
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

    def checkpoint_number(self, index: int) -> int:
        """Returns the version number of a task's newest checkpoint; 0 if it has none."""
        kept = self.resumption.checkpoints.get(index) if self.resumption else None
        return kept.newest.number if kept and kept.newest else 0

    def paused_until(self, at: float) -> float:
        """Returns for how long the job has only waited for retries, including a wait that still lasts."""
        return self.paused_s if self.paused_since is None else self.paused_s + max(0.0, at - self.paused_since)


#: Empty containers that all jobs share, to save memory. They must never be changed.
NO_GANGS: dict[int, GangRun] = {}
NO_PAIRS: dict[int, Pairs] = {}
NOTHING_UNMET: dict[Dependency, None] = {}
#: Stands for "no task has ended yet", so that a queued job has no columns; never appended to.
NOTHING_DONE = Completions(0)
#: Shared by all jobs whose tasks have no start deadlines; never changed.
NOTHING_ADDED: list[tuple[int, float]] = []
