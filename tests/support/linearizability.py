"""Checks whether a history is linearizable, by Wing and Gong's search with Lowe's memoization.

A history is linearizable if each operation can take effect at one instant between its call and its answer, such that a
sequential machine gives the same answers in that order. Operations on different keys are independent, so each key is
searched separately, which keeps the search small. An operation without an answer may take effect at any instant after
its call, or never.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from tests.support.history import Operation, by_key

#: the search for one key gives up after this many configurations
LIMIT = 2_000_000


class Model(Protocol):
    """A sequential machine for one key, with hashable states.

    The machine must never go back: an answered operation that leaves a state unchanged also leaves unchanged every
    later state in which it gives that answer. This holds for a job, which stays closed, but not for a register.
    """

    def initial(self, key: str) -> Hashable:
        """The initial state."""
        ...

    def step(self, state: Hashable, operation: Operation) -> Hashable | None:
        """The state after the operation; None if it cannot give the recorded answer in this state.

        For an operation that is not `known`, the answer does not matter.
        """
        ...


class SearchTooLong(Exception):
    """There is no verdict, because one key has too many possible orders. Record fewer operations a key."""


@dataclass(frozen=True, slots=True)
class NotLinearizable:
    """No order of the operations explains the answers for this key."""

    key: str
    #: the longest valid order that was found
    explained: tuple[Operation, ...]
    #: the operations that could come next, but contradict that order
    stuck: tuple[Operation, ...]

    def __str__(self) -> str:
        lines = [f"{self.key}: no order explains its history; longest explanation, then what contradicts it:"]
        lines += [f"    {operation}" for operation in self.explained]
        lines += [f"  ✗ {operation}" for operation in self.stuck]
        return "\n".join(lines)


@dataclass(slots=True)
class Verdict:
    """The result of checking a history."""

    keys: int = 0
    operations: int = 0
    configurations: int = 0
    violations: list[NotLinearizable] = field(default_factory=list)

    @property
    def linearizable(self) -> bool:
        """Whether every key is linearizable."""
        return not self.violations


def check(operations: Iterable[Operation], model: Model) -> Verdict:
    """Check every key. Raises SearchTooLong."""
    verdict = Verdict()
    for key, history in by_key(operations).items():
        search = _Search(key, history, model)
        verdict.keys += 1
        verdict.operations += len(history)
        violation = search.run()
        verdict.configurations += len(search.seen)
        if violation is not None:
            verdict.violations.append(violation)
    return verdict


class _Search:
    """A depth-first search over configurations (set of operations done, state), each of which is entered once."""

    def __init__(self, key: str, history: Sequence[Operation], model: Model) -> None:
        self._key = key
        self._history = history  # by time of the call
        self._model = model
        self._must = sum(1 << i for i, operation in enumerate(history) if operation.known)
        self.seen: set[tuple[int, Hashable]] = set()
        self._best: tuple[int, ...] = ()

    def run(self) -> NotLinearizable | None:
        """Return None if a valid order was found."""
        if not self._must:
            return None  # nothing was answered
        start = self._model.initial(self._key)
        path: list[int] = []
        stack = [self._moves(0, start)]
        while True:
            move = next(stack[-1], None)
            if move is None:
                stack.pop()
                if not stack:
                    return self._violation()
                path.pop()
                continue
            i, done, state = move
            path.append(i)
            if done & self._must == self._must:
                return None
            if len(path) > len(self._best):
                self._best = tuple(path)
            stack.append(self._moves(done, state))

    def _moves(self, done: int, state: Hashable) -> Iterator[tuple[int, int, Hashable]]:
        """Yield the operations that may be next, each with the configuration that it leads to."""
        for i, after in self._steps(done, state):
            config = (done | 1 << i, after)
            if config in self.seen:
                continue
            if len(self.seen) >= LIMIT:
                raise SearchTooLong(f"{self._key}: {len(self._history)} operations")
            self.seen.add(config)
            yield i, *config

    def _steps(self, done: int, state: Hashable) -> list[tuple[int, Hashable]]:
        """The operations that are worth trying next, each with the state after it."""
        steps: list[tuple[int, Hashable]] = []
        for i in self._candidates(done):
            operation = self._history[i]
            after = self._model.step(state, operation)
            if after is None:
                continue
            if after != state:
                steps.append((i, after))
            elif operation.known:
                # Any valid order stays valid if this operation is moved here (see `Model`), so no other is tried.
                # Otherwise the search would visit every subset of the reads and refusals that overlap.
                return [(i, after)]
        return steps

    def _candidates(self, done: int) -> list[int]:
        """The remaining operations that began before any remaining one had ended."""
        first_end = math.inf
        found: list[int] = []
        open_ones: set[tuple[str, object]] = set()
        for i, operation in enumerate(self._history):
            if done >> i & 1:
                continue
            if operation.invoked_s > first_end:
                break
            if operation.known:
                first_end = min(first_end, operation.returned_s)
            else:
                # Equal operations without an answer are interchangeable, so it is enough to try the oldest.
                kind = (operation.kind, operation.input)
                if kind in open_ones:
                    continue
                open_ones.add(kind)
            found.append(i)
        return found

    def _violation(self) -> NotLinearizable:
        done = sum(1 << i for i in self._best)
        stuck = [self._history[i] for i in self._candidates(done) if self._history[i].known]
        return NotLinearizable(self._key, tuple(self._history[i] for i in self._best), tuple(stuck))
