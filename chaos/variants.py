"""Modified masters: with malformed commands in the log, of a newer release, or with a planted bug."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from pathlib import Path
from random import Random
from typing import Any

import msgspec

from chaos.poison import poison
from depalma.consensus.replica import Replica
from depalma.master.daemon import Master
from depalma.master.leader.leases import Leases
from depalma.master.state.commands import AnyLogCommand, Applied, CommitCheckpoint, LogCommandRejected
from depalma.master.state.commands.base import Origin
from depalma.master.state.handlers import checkpoints
from depalma.master.state.handlers.table import Outcome
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.steps import Steps
from depalma.model import HostFacts

#: a file; the leader proposes a malformed command before one command in `ONE_IN`, and adds a line to the file each time
POISON = "DEPALMA_CHAOS_POISON"
POISON_SEED = "DEPALMA_CHAOS_POISON_SEED"
ONE_IN = 20
#: a file; this master knows the command LATER, and proposes it once when the file exists
NEWER = "DEPALMA_CHAOS_NEWER"
#: a command that this release does not know
LATER = msgspec.msgpack.encode(["chaos.later", 1])
#: a key of `_BUGS`; the scenarios must notice each of them
BUG = "DEPALMA_CHAOS_BUG"


def install() -> None:
    """Modifies the master of this process according to the environment."""
    if POISON in os.environ:
        before_each_proposal(Poisoner(Path(os.environ[POISON]), os.environ[POISON_SEED]))
    if NEWER in os.environ:
        know_later()
        before_each_proposal(LaterOnce(Path(os.environ[NEWER])))
    if BUG in os.environ:
        _BUGS[os.environ[BUG]]()


def before_each_proposal(extra: Callable[[bytes], Iterable[bytes]]) -> None:
    """Replicates the commands that `extra` returns before each command. All but LATER must be refused."""
    propose = Replica.propose

    async def also(self: Replica, command: bytes, **options: Any) -> object:
        for data in extra(command):
            outcome = await propose(self, data)  # the options are meant for `command` alone
            if not isinstance(outcome, LogCommandRejected) and data != LATER:
                raise AssertionError(f"poison was accepted: {data!r}: {outcome!r}")
        return await propose(self, command, **options)

    Replica.propose = also  # type: ignore[method-assign]


class Poisoner:
    """Yields malformed commands, which no master would propose."""

    def __init__(self, told: Path, seed: str) -> None:
        self._told = told
        self._random = Random(seed)

    def __call__(self, command: bytes) -> Iterable[bytes]:
        if self._random.randrange(ONE_IN):
            return
        yield poison(command, self._random)
        with self._told.open("a") as file:
            file.write("refused\n")


class LaterOnce:
    """Yields the new command of a newer release once."""

    def __init__(self, request: Path) -> None:
        self._request = request

    def __call__(self, command: bytes) -> Iterable[bytes]:
        if self._request.exists():
            self._request.unlink()
            yield LATER


def know_later() -> None:
    """Adds LATER to this release's commands."""
    known = ClusterStateMachine._apply

    def apply(self: ClusterStateMachine, data: bytes, index: int) -> Outcome | Steps[Outcome]:
        if data != LATER:
            return known(self, data, index)
        self.state.version += 1
        return Applied("later", self.state.version)

    ClusterStateMachine._apply = apply  # type: ignore[method-assign]


def _move_attempts_early() -> None:
    """The leader goes by the host's lease, while the monitor goes by the attempt's own."""
    left_s = Leases.left_s

    def of_host(self: Leases, host: str, facts: HostFacts | None, now: float, own_lease_s: float = 0.0) -> float:
        return left_s(self, host, facts, now)

    Leases.left_s = of_host  # type: ignore[method-assign]


def _accept_stale_commits() -> None:
    """Each commit is followed by an earlier one of its task under a stale fence, and the state does not check that."""
    execute = Master.execute
    first_commits: dict[tuple[int, int], CommitCheckpoint] = {}

    async def followed_by_stale(self: Master, command: AnyLogCommand, origin: Origin | None = None) -> Applied:
        applied = await execute(self, command, origin)
        if isinstance(command, CommitCheckpoint):
            first = first_commits.setdefault(command.attempt[:2], command)
            await execute(self, msgspec.structs.replace(first, fence=0))
        return applied

    Master.execute = followed_by_stale  # type: ignore[method-assign]
    checkpoints.is_live = lambda state, command: True


_BUGS = {"early-deadline": _move_attempts_early, "stale-commit": _accept_stale_commits}
