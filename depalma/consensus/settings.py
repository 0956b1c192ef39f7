"""A replica's settings, the members of its cluster, and the interface of the state machine that it replicates."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, runtime_checkable

import msgspec

MIB = 1 << 20
#: more members slow down every write and add little safety
MAX_MEMBERS = 7
#: called once, with the answer or with the error
Callback = Callable[[object, BaseException | None], None]


class StateMachine(Protocol):
    """The replicated state. Every replica applies the same log commands in the same order.

    `index` numbers the commands from 1 without gaps, equally on every replica.
    """

    def apply(self, command: bytes, index: int) -> object:
        """Apply one log command and return its answer. Deterministic; an exception stops the replica."""
        ...

    def snapshot(self) -> Iterable[bytes]:
        """Yield the whole state in pieces of up to some MiB. Called in a forked child (in simulation: in place)."""
        ...

    def restore(self, pieces: Iterable[bytes]) -> None:
        """Replace the state by the one that `snapshot` yielded, from the same pieces in the same order."""
        ...


@runtime_checkable
class PausingStateMachine(StateMachine, Protocol):
    """A state machine with log commands that take too long to be applied between two heartbeats."""

    def apply_in_steps(self, command: bytes, index: int) -> Generator[None, None, object]:
        """Do what `apply` does, and yield wherever the replica may pause.

        During a pause the replica applies nothing else and takes no snapshot. It may call `restore`, and then never
        continues the log command.
        """
        ...


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """One replica of the cluster and its address. Stored in log and snapshots."""

    id: str
    host: str
    raft_port: int
    #: port of the service around the replica; consensus only stores it
    port: int = 0


class MemberList(msgspec.Struct, frozen=True):
    """The members of the cluster. Stored in log and snapshots."""

    #: grows by one with each change; 0: the list comes from the settings
    number: int = 0
    members: tuple[Member, ...] = ()
    #: ids of removed members; their connections are refused
    former: tuple[str, ...] = ()

    @property
    def ids(self) -> tuple[str, ...]:
        return tuple(member.id for member in self.members)

    def become(self, members: tuple[Member, ...]) -> MemberList:
        """The next member list, with these members. Those that it drops are remembered in `former`."""
        ids = {member.id for member in members}
        left = dict.fromkeys(known for known in (*self.former, *self.ids) if known not in ids)
        return MemberList(self.number + 1, members, tuple(left))


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaSettings:
    """The settings of one replica. Sizes are in bytes, times in seconds."""

    id: str
    #: the first members of a new cluster, this replica included; later member lists come from the log
    members: tuple[Member, ...]
    #: holds journal, vote and snapshots; mode 0700, locked by one process
    directory: Path
    #: name of the cluster; written into snapshots
    cluster: str = ""
    #: election timeout: a follower without a leader waits a random time in this range before it starts an election
    election_s: tuple[float, float] = (0.3, 0.6)
    snapshot_every_entries: int = 20_000
    snapshot_every_bytes: int = 64 * MIB
    #: entries kept in the log behind a snapshot, so that a follower that lags a little needs no snapshot
    keep_entries: int = 1_000
    segment_bytes: int = 16 * MIB
    #: zeros that are written ahead of the journal's end
    reserve_bytes: int = 32 * 1024
    max_command_bytes: int = 4 * MIB
    #: limits of one log entry, which holds a batch of commands
    group_commands: int = 1_024
    group_bytes: int = 1 * MIB
    #: a connection is closed after this long without any data
    connection_timeout_s: float = 3.0
    #: join an existing cluster: take no part in elections before the log says that this replica is a member
    joining: bool = False

    def __post_init__(self) -> None:
        ids = [member.id for member in self.members]
        if len(set(ids)) != len(ids) or not 1 <= len(ids) <= MAX_MEMBERS:
            raise ValueError(f"a cluster has 1 to {MAX_MEMBERS} members with different ids, not {ids}")
        if self.id not in ids:
            raise ValueError(f"member {self.id!r} is not one of {ids}")
        shortest, longest = self.election_s
        if not 0 < shortest < longest:
            raise ValueError(f"election_s must be a growing pair of positive seconds, not {self.election_s}")
        if self.max_command_bytes > 8 * MIB or self.group_bytes > 8 * MIB:
            raise ValueError("max_command_bytes and group_bytes may be 8 MiB at most (a frame holds 16 MiB)")

    @property
    def me(self) -> Member:
        """This replica."""
        return next(member for member in self.members if member.id == self.id)

    @property
    def heartbeat_s(self) -> float:
        """The heartbeat interval: three heartbeats within the shortest election timeout."""
        return self.election_s[0] * 0.3

    @property
    def fallback_s(self) -> float:
        """A leader that no majority has answered for this long steps down."""
        return self.election_s[1] * 1.5
