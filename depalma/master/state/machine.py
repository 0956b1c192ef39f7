"""The replicated state machine: command bytes in, outcome out. [pure]

Masters on different Pythons, and every later release, must compute the same state from the same log, and an entry
cannot be taken back once it is committed. So every outcome, even for garbage, follows from the bytes and the state
alone. An exception for bad input would stop all replicas at the same entry, and a decoder's own message may change with
its version, so neither is used. A running hash of the log commands and their outcomes shows whether replicas have
diverged.

`apply` never raises for bad input; it answers `LogCommandRejected` and leaves everything but the version as it was.
Only an entry of a later release or of an unknown kind stops the replica (`UnknownLogCommand`): to skip it would make
replicas differ for ever.
"""

from __future__ import annotations

import hashlib
import importlib
import pkgutil
from collections.abc import Iterable, Iterator
from typing import Final, get_args

import msgspec

from depalma.errors import DepalmaError
from depalma.master.state import commands, handlers
from depalma.master.state.audit import entry_of
from depalma.master.state.cluster_state import Changes, ClusterState
from depalma.master.state.commands import AnyLogCommand, Applied, AssignOutcome, LogCommandRejected
from depalma.master.state.commands.base import Origin
from depalma.master.state.handlers.table import HANDLERS, Outcome
from depalma.master.state.handlers.validation import common_problem
from depalma.master.state.request_dedup import ForgottenAnswer
from depalma.master.state.snapshot import codec, new_cluster
from depalma.master.state.steps import Steps, at_once
from depalma.master.state.webhook_events import collect
from depalma.model.machines.releases import RELEASE, release_name
from depalma.upgrades import log_entries

# Importing a module enters its handlers in `HANDLERS`. That is only used for look-ups, so their order does not matter.
for _module in pkgutil.iter_modules(handlers.__path__):
    importlib.import_module(f"{handlers.__name__}.{_module.name}")

_KINDS: Final = frozenset(kind.__struct_config__.tag for kind in (*get_args(AnyLogCommand), *log_entries.FORMER_KINDS))
#: These frequent commands do not change which hosts fit a job, so the index of hosts is not updated after them.
#: A host that is removed when its last attempt ends is taken out of the index by the code that removes it.
_OF_TASKS: Final = frozenset(
    {
        commands.SubmitJob,
        commands.AddTasks,
        commands.AssignTasks,
        commands.StartTasks,
        commands.FinishTasks,
        commands.CancelJobs,
        commands.CancelTasks,
        commands.ReachRungs,
        commands.CloseJob,
        commands.ForgetJobs,
        commands.SubmitGraph,
        commands.PassTime,
        commands.AssignGang,
    }
)
_encoder = msgspec.msgpack.Encoder()
_raw = msgspec.msgpack.Decoder()
#: Far below what the interpreter allows, which depends on who called: replicas must give the same answer.
_DEPTH_LIMIT: Final = 100
#: What the entries of this release and of earlier ones begin with. Before 0.7, entries named no release.
_NAMED_RELEASES: Final = tuple(release_name(release) for release in range(7, RELEASE + 1))
_TOO_DEEP: Final = commands.LogCommandRejected("bad_command", "not a command: nested too deeply")


class UnknownLogCommand(DepalmaError):
    """The log holds an entry of a release or a kind that this version does not know: upgrade this master."""


def apply(
    state: ClusterState, command: AnyLogCommand, index: int, origin: Origin | None = None
) -> Applied | LogCommandRejected:
    """Applies a command of this release in place. `index` is its place in the log, for messages only."""
    state.log_release = RELEASE
    return at_once(_apply_in_steps(state, command, origin))


def _apply_in_steps(state: ClusterState, command: AnyLogCommand, origin: Origin | None) -> Steps[Outcome]:
    """Runs a log command's handler, then updates the audit log, the index of hosts and the webhooks' outboxes."""
    state.is_in_use = True
    state.origin, first_event = origin, state.events.next_index
    state.dedup.now = state.version = state.version + 1
    outcome: Applied | LogCommandRejected
    try:
        work = common_problem(command.at, getattr(command, "request", "")) or HANDLERS[type(command)](state, command)
        outcome = work if isinstance(work, Outcome) else (yield from work)
    except ForgottenAnswer as refusal:
        outcome = LogCommandRejected(refusal.code, str(refusal))
    # A retried request, which was answered from the deduplication cache, is not audited a second time.
    if origin is not None and isinstance(outcome, Applied) and state.dedup.repeated != state.version:
        entry = entry_of(command, origin, outcome.value, state.version)
        state.audit.append(entry)
        state.changes.audited.append(entry)
        state.events.sign(first_event, origin.user, claimed=not origin.proven and bool(state.users.by_name))
    if type(command) not in _OF_TASKS:
        state.host_index.note(sorted(state.changes.hosts), state.hosts)
        if state.changes.hosts:
            state.quotas.forget_cards()
    if state.events.fresh:
        yield from collect(state)
    state.is_in_use = False
    return outcome


def digest_of(state: ClusterState, *, version: bool = True) -> str:
    """Returns a hash of the whole state, for tests and checks. It costs as much as encoding a snapshot."""
    digest = hashlib.blake2b(digest_size=16)
    for piece in codec.encode(state, "", version=version):
        digest.update(piece)
    return digest.hexdigest()


class ClusterStateMachine:
    """What the consensus replicates: bytes in, outcomes out, snapshots.

    `state` is replaced by `restore`: do not keep a reference to it across calls.
    """

    def __init__(self) -> None:
        self.state = ClusterState.empty()
        self._chain = b""

    @property
    def state_hash(self) -> str:
        """Returns a hash over all commands and outcomes so far: equal at equal index on all replicas."""
        return self._chain.hex()

    def apply(self, data: bytes, index: int) -> Applied | LogCommandRejected:
        """Applies a command of the log. Errors: UnknownLogCommand, after which this replica must stop."""
        return at_once(self.apply_in_steps(data, index))

    def apply_in_steps(self, data: bytes, index: int) -> Steps[Outcome]:
        """Applies an encoded log command, and chains it and its outcome into `state_hash`.

        While the steps are paused, nothing else may be applied and no snapshot may be taken.
        """
        work = self._apply(data, index)
        outcome = work if isinstance(work, Outcome) else (yield from work)
        chain = hashlib.blake2b(self._chain, digest_size=16)
        chain.update(data)
        covers_wording = self.state.replays_before(5)  # Old rule: the hash covers the words of a refusal.
        chain.update(_encoder.encode(outcome if covers_wording else _without_wording(outcome)))
        self._chain = chain.digest()
        return outcome

    def _apply(self, data: bytes, index: int) -> Outcome | Steps[Outcome]:
        """Decodes a log command and returns the steps that apply it. Bytes that do not decode are refused at once."""
        is_of_this_release = data.startswith(commands.ENTRY_START)
        try:
            entry, release = (commands.decode(data), RELEASE) if is_of_this_release else log_entries.decode(data)
        except msgspec.MsgspecError, UnicodeDecodeError, RecursionError, TypeError:
            self.state.version += 1
            return _malformed(data, index)
        if release is not None:
            self.state.log_release = release
        return _apply_in_steps(self.state, entry.command, entry.origin)

    def snapshot(self) -> Iterator[bytes]:
        """Yields everything replicated, in pieces; equal states give equal ones. Nothing may be applied meanwhile."""
        return codec.encode(self.state, self.state_hash)

    def restore(self, pieces: Iterable[bytes]) -> None:
        """Replaces the state by that of a snapshot. Errors: BadSnapshot, and what `pieces` raises.

        After an error nothing was changed.
        """
        state, state_hash = codec.decode(pieces)
        state.changes = Changes(set(state.jobs), set(state.hosts), True, True, audited=list(state.audit), restored=True)
        self.state, self._chain = state, bytes.fromhex(state_hash)

    def begin_anew(self, reason: str) -> int:
        """Turns a restored state into the start of a new cluster, and returns how many attempts were lost.

        The step is chained into `state_hash`, although it is no log command.
        """
        lost = new_cluster.begin_anew(self.state, reason)
        chain = hashlib.blake2b(self._chain, digest_size=16)
        chain.update(f"begin anew at {self.state.version}".encode())
        self._chain = chain.digest()
        return lost

    def drain_changes(self) -> Changes:
        """Returns and resets the record of what has changed. Call it regularly, since the record grows until then."""
        changes = self.state.changes
        self.state.changes = Changes(set(), set())
        return changes


def _without_wording(outcome: Outcome) -> object:
    """Returns the part of an outcome that is hashed. Messages are left out, so that a release may improve them."""
    if isinstance(outcome, LogCommandRejected):
        return outcome.code
    if isinstance(outcome.value, AssignOutcome):
        return outcome.value.accepted, outcome.value.fence
    return outcome


def _malformed(data: bytes, index: int) -> LogCommandRejected:
    """Returns the refusal of bytes that did not decode as a log command, worded alike on every replica.

    Errors: UnknownLogCommand if they name a kind that this release does not know.
    """
    try:
        value = _raw.decode(data)
    except RecursionError:
        return _TOO_DEEP
    except (
        msgspec.MsgspecError,
        UnicodeDecodeError,
        ValueError,
        TypeError,
    ):  # a map as a key, to msgspec 0.19
        return LogCommandRejected("bad_command", "not a command: no valid msgpack")
    if _is_deeper(value, _DEPTH_LIMIT):
        return _TOO_DEEP
    if isinstance(value, list) and len(value) > 1 and value[0] in _NAMED_RELEASES:
        value = value[1]
    kind = value[0] if isinstance(value, list) and value else None
    if not isinstance(kind, str):
        return LogCommandRejected("bad_command", "not a command: no array that begins with a kind")
    if kind not in _KINDS:
        raise UnknownLogCommand(
            f"entry {index} is a command of kind {kind!a}, which this version does not know: upgrade"
        )
    return LogCommandRejected("bad_command", f"malformed value of kind {kind}")


def _is_deeper(value: object, limit: int) -> bool:
    """Returns whether lists and maps are nested in each other more than `limit` times."""
    level = [value]
    for _ in range(limit):
        level = [
            inner
            for outer in level
            if isinstance(outer, list | dict)
            for inner in (outer if isinstance(outer, list) else outer.values())
        ]
        if not level:
            return False
    return True
