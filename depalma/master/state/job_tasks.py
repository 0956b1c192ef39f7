"""What can happen to single tasks of a job: they are added, assigned, ended, queued again or cancelled. [pure]"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable
from itertools import groupby

from depalma.master.state.attempt_history import AttemptHistory, PastAttempt
from depalma.master.state.completions import Completions, shared
from depalma.master.state.job_record import NOTHING_ADDED, NOTHING_DONE, Attempt, JobRecord
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import (
    ASSIGNED,
    BLOCKED,
    CANCELLED,
    DONE_CODES,
    FAILED,
    LOST,
    QUEUED,
    RUNNING,
    SUCCEEDED,
    TIMED_OUT,
    UNBLOCKED,
    WORDS,
)
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import Payload, Report
from depalma.model.machines.gpus import recorded_use

#: Longest error that is kept of a final attempt, and of one that was tried again; the end of it tells most.
MAX_ERROR = 16_384
MAX_PAST_ERROR = 1000
#: Most entries in the list of tasks that came back; with a million there, handing out one of them takes half a ms.
MAX_REQUEUED = 1_000


class JobTasks(JobRecord):
    """The part of `Job` that moves tasks from state to state, and keeps the queue and the counts in step."""

    __slots__ = ()

    def add_tasks(self, count: int, arguments: Payload) -> int:
        """Appends queued tasks; returns the index of the first."""
        position = len(self.states)
        self.states.extend(bytes(count))
        self.chunks.append((position, count, arguments))
        return self.first + position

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
        if code not in DONE_CODES:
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
        if self.keys is not None:
            self.keys.forget_origin(position)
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

    def dismiss_waiting(self, at: float) -> Steps[None]:
        """Ends the pilots that are on no host. They have no work of their own, so they count as succeeded."""
        positions = self.positions_of(QUEUED, BLOCKED)
        yield from self.cancel_tasks(positions, "", lambda batch, *_: self._end_waiting(batch, SUCCEEDED, at, ""))

    def cut_short_blocked(self, positions: list[int], code: int, at: float, reason: str, need: UnmetNeed) -> None:
        """Ends blocked tasks in the state `code`, in which what they have waited for was cut short."""
        self._end_waiting(positions, code, at, reason, need)

    def fail_queued(self, positions: list[int], at: float, error: str) -> None:
        """Fails one or more queued tasks without an attempt."""
        self._end_waiting(positions, FAILED, at, error)
        if self.first_bad < 0:
            self.first_bad = self.first + positions[0]
        queued = self.states.find(QUEUED, self.cursor)
        self.cursor = len(self.states) if queued < 0 else queued

    def fail_succeeded(self, index: int, error: str, error_code: str) -> int:
        """Turns a task's success into the job's first failure, and returns the number of its attempt."""
        self.states[index - self.first] = FAILED
        self.tally[SUCCEEDED] -= 1
        self.tally[FAILED] += 1
        self.first_bad = index
        return self.done.add_failure(index, error[:MAX_ERROR], error_code)

    def take_result(self, index: int, earlier: JobRecord, earlier_index: int, at: float) -> None:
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
        self,
        positions: Iterable[int],
        reason: str,
        cancel: Callable[[list[int], str, UnmetNeed | None], None],
        need: UnmetNeed | None = None,
    ) -> Steps[list[int]]:
        """Cancels those of the tasks that wait, by `CancelledTasks.cancel`. Returns the indices of those on hosts."""
        on_hosts = []
        for batch in batches(positions):
            waiting = []
            for position in batch:
                if self.states[position] in (QUEUED, BLOCKED):
                    self.delayed.pop(position, None)
                    waiting.append(position)
                elif self.first + position in self.running:
                    on_hosts.append(self.first + position)
            cancel(waiting, reason, need)
            yield
        queued = self.states.find(QUEUED, self.cursor)  # `assign` moves the cursor only from a queued task on
        self.cursor = len(self.states) if queued < 0 else queued
        return on_hosts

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

    def _begin_pause_if_idle(self, at: float) -> None:
        """Starts the clock of a pause if the job has begun, and now has queued tasks but none on a host.

        The pauses add up to the time in which the job has only waited for retries.
        """
        if self.counts_pauses and not self.running and self.queued and self.started_at is not None:
            self.paused_since = at

    def _end_pause(self, at: float) -> None:
        """Adds the current wait for a retry, if there is one, to `paused_s`, and stops its clock."""
        self.paused_s, self.paused_since = self.paused_until(at), None
