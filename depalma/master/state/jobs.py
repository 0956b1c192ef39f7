"""A job, with a method for each thing that can happen to it as a whole. [pure]

Its fields and what reads them are in `job_record.py`, and the moves of single tasks in `job_tasks.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from depalma.master.state.job_record import NOTHING_UNMET, Attempt, Suspension
from depalma.master.state.job_tasks import JobTasks
from depalma.master.state.pairs import Pairing, Pairs
from depalma.master.state.queue.resource_requests import request_of
from depalma.master.state.resumption import Resumption
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import (
    BLOCKED,
    CANCELLED,
    QUEUED,
)
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import Dependency, Payload
from depalma.model.attempts.pilots import KEPT_FAILURES, CallCounts
from depalma.model.jobs import Columns, EachFile
from depalma.model.software.environments import environment_key

__all__ = ["Attempt", "Job", "Suspension"]

_FAILURE_CHARACTERS = 300
_MOST_CALLS = 2**53


class Job(JobTasks):
    """A job's replicated record. Only log commands change it."""

    __slots__ = ()

    def set_submitter(self, name: str) -> None:
        """Records whose token has submitted a new job. That decides whose sandbox and environment its tasks need."""
        self.submitted_by = name
        if name or self.spec.project is not None or self.spec.image is not None:
            environment = environment_key(self.spec, authenticated=bool(name))
            self.request = request_of(self.spec, self.code_index, environment, is_personal=bool(name))

    @property
    def proven_user(self) -> str:
        """The user in whose sandbox its tasks run; empty for a job of the shared token."""
        return self.spec.user if self.submitted_by else ""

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

    def remove(self) -> None:
        """Marks an ended job as removed, so that its files, results and checkpoints are freed. Its printed output
        stays.
        """
        self.removed = True
        if self.resumption is not None:
            self.resumption.checkpoints = {}

    def count_calls(self, more: CallCounts) -> None:
        """Adds the calls that a pilot has run, until the program's word replaces them. Both are kept within bounds."""
        if self.calls is not None and not self.calls.is_final:
            calls = CallCounts() if more.is_final else self.calls
            lines = (line[:_FAILURE_CHARACTERS] for line in more.last_failures[-KEPT_FAILURES:])
            self.calls = CallCounts(
                min(_MOST_CALLS, calls.succeeded + max(0, more.succeeded)),
                min(_MOST_CALLS, calls.failed + max(0, more.failed)),
                (*calls.last_failures, *lines)[-KEPT_FAILURES:],
                min(_MOST_CALLS, max(0, more.cancelled)),
                more.is_final,
            )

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

    # ------------------------------------------------------------ waiting for other jobs

    def pair(self, pairing: Pairing) -> None:
        """Gives the tasks their partners, and a follower its tasks. The caller applies what has ended."""
        self.pairs = {table.job: Pairs(table) for table in pairing.tables}
        if pairing.arguments is not None:
            self.take_tasks(pairing.count, pairing.arguments)
            self.change_spec({"columns": replace(self.spec.columns or Columns(), mixed=pairing.mixed)})

    def await_partners(self) -> Steps[None]:
        """Lets the retried tasks of a job that has failed before it was paired wait for their partners again."""
        each = [one for one in self.spec.after if one.each]
        self.unmet = dict.fromkeys(one for one in self.spec.after if one.each or one in self.unmet)
        self.masks = self.masks or bytearray(self.total)
        for batch in batches(self.positions_of(QUEUED)):
            self.block_queued(batch)
            for position in batch:
                self.masks[position] = (1 << len(each)) - 1
            yield

    def wait_for(self, after: tuple[Dependency, ...]) -> None:
        """Sets the unmet dependencies of a job, and blocks its tasks if each waits for its partners in
        another job. An empty `after` clears the dependencies.
        """
        self.unmet = dict.fromkeys(one for one in after if one.best is None) or NOTHING_UNMET
        each = sum(one.each for one in after)
        if each and self.states:
            self.block((1 << each) - 1)

    def wait_again(self, positions: Iterable[int], at: float) -> Steps[int]:
        """Undoes the cancellation of a job and of these tasks, and restores their dependencies, for a retry.

        The range of cancelled tasks always comes back too. Returns how many tasks wait again.
        """
        after, queued = [one for one in self.spec.after if one.best is None], self.queued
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
        """Blocks every task of a new job. Each bit of `mask` stands for one job that it follows task by task."""
        total = len(self.states)
        self.masks = bytearray([mask]) * total
        self.states = bytearray([BLOCKED]) * total
        self.blocked = self.cursor = total

    def met_by_task(self, position: int, bit: int) -> None:
        """Clears one dependency bit of a blocked task, and queues the task if no bit is left."""
        self.masks[position] &= ~bit
        if not self.masks[position]:
            self.unblock(position)
