"""Applies committed entries in slices, so that no entry and no log command keeps a replica from its heartbeats."""

from __future__ import annotations

from collections.abc import Generator, Iterator

from depalma.consensus import envelope
from depalma.consensus.clock import Clock
from depalma.consensus.errors import ApplyFailed
from depalma.consensus.settings import PausingStateMachine, StateMachine

#: an entry pauses after this long, and so does a single command
SLICE_S = 0.01


class Applier:
    """Applies one replica's committed entries to its state machine, and remembers where an entry has paused."""

    def __init__(self, machine: StateMachine, clock: Clock, applied_index: int = 0) -> None:
        self._machine = machine
        self._in_steps = machine.apply_in_steps if isinstance(machine, PausingStateMachine) else None
        self._now = clock.monotonic
        self._rest_of_entry: Iterator[None] | None = None
        self._answers: list[object] = []
        #: number of the last command applied
        self.applied_index = applied_index
        #: number of the last command of the last entry that is applied in full
        self.end_of_last_entry = applied_index
        #: whether a command has paused, so that the state holds only a part of its effects
        self.is_within_command = False

    @property
    def is_within_entry(self) -> bool:
        """Whether an entry has paused; `apply_slice` must then be called with the same one again."""
        return self._rest_of_entry is not None

    def apply_slice(self, entry: bytes) -> list[object]:
        """Begin or continue the entry; returns the answers of the log commands that ended. Raises ApplyFailed."""
        if self._rest_of_entry is None:
            self._rest_of_entry = self._entry(envelope.unpack(entry))
        self._answers = []
        try:
            next(self._rest_of_entry)
        except StopIteration:
            self._rest_of_entry = None
            self.end_of_last_entry = self.applied_index
        except Exception as error:
            raise ApplyFailed(self.applied_index + 1, error) from error
        return self._answers

    def _entry(self, commands: list[bytes]) -> Iterator[None]:
        """Apply the log commands of one entry and collect their answers; yields whenever a time slice is used up."""
        pause_at = self._now() + SLICE_S
        for position, command in enumerate(commands):
            if position and self._now() > pause_at:
                yield
                pause_at = self._now() + SLICE_S
            if self._in_steps is None:
                answer = self._machine.apply(command, self.applied_index + 1)
            else:
                answer = yield from self._command(self._in_steps(command, self.applied_index + 1))
            self.applied_index += 1
            self._answers.append(answer)

    def _command(self, steps: Generator[None, None, object]) -> Generator[None, None, object]:
        """Run the steps of one log command and return its answer; yields whenever a time slice is used up."""
        # Each command has a slice of its own: readers wait while one pauses, so short ones should never do so.
        pause_at = self._now() + SLICE_S
        while True:
            try:
                next(steps)
            except StopIteration as end:
                return end.value
            if self._now() > pause_at:
                self.is_within_command = True
                yield
                self.is_within_command = False
                pause_at = self._now() + SLICE_S
