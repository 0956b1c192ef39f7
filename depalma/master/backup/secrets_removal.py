"""Removes secrets from a snapshot: the variables of jobs for a backup, or all that may be secret for other people."""

from __future__ import annotations

import io
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

import msgspec
from msgspec import Struct
from msgspec.structs import asdict, replace

from depalma.consensus import recovery, snapshot_format
from depalma.master.backup.snapshot_inspection import load
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.snapshot import codec
from depalma.master.state.snapshot.pieces import AnyPiece
from depalma.model import JobSpec, OutputTail, Payload
from depalma.model.api.users import HIDDEN
from depalma.model.api.visibility import Audience, audience_of
from depalma.model.attempts.lost_variables import LOST
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.jobs import Dependency

#: The state hash of a snapshot without secrets, by which `restore` recognises and refuses it.
NO_STATE_HASH = "0" * 32
#: Fields and details of events whose text is a secret, a command line or output, or may quote one.
_TEXTS = frozenset(
    {
        "checkpoint_problem",
        "command",
        "ending",
        "error",
        "exception",
        "hash",
        "login",  # No view shows the login of a job.
        "output",
        "reason",
        "secret",
        "secret_hash",
        "url",
    }
)


def without_variables(snapshot: IO[bytes]) -> IO[bytes]:
    """Returns a snapshot file's contents with `LOST` for the value of each variable of its jobs and schedules.

    Unlike the result of `remove_secrets`, it can be restored. Errors: Damaged, OSError.
    """
    loaded = load(Path(f"/proc/self/fd/{snapshot.fileno()}"))  # The master may have deleted the file by now.
    state = loaded.machine.state
    for job in state.jobs.values():
        if job.spec.env:
            job.change_spec({"env": dict.fromkeys(job.spec.env, LOST)})
    for schedule in state.schedules.values():
        schedule.spec = replace(schedule.spec, env=dict.fromkeys(schedule.spec.env, LOST))
    return io.BytesIO(snapshot_format.encode(loaded.saved.header, loaded.machine.snapshot()))


def remove_secrets(path: Path) -> None:
    """Rewrites a snapshot file in place, without anything that may be secret. Errors: Damaged, OSError."""
    loaded = load(path)
    path.unlink()
    recovery.write_file(path, loaded.saved.header, _pieces(loaded.machine.state))


def _pieces(state: ClusterState) -> Iterator[bytes]:
    """Yields the encoded pieces of a snapshot of the state, with secrets cleared. It modifies `state`."""
    # Whoever knows an idempotency key could fetch that request's answer again.
    state.dedup.younger, state.dedup.older = {}, {}
    state.audit.clear()
    pieces, decoder = codec.encode(state, NO_STATE_HASH), msgspec.msgpack.Decoder(AnyPiece)
    yield next(pieces)
    for data in pieces:
        yield msgspec.msgpack.encode(_cleared("", decoder.decode(data)))


def _cleared(name: object, value: Any) -> Any:
    """Returns a copy of a part of the state, with payloads, output and possibly secret texts cleared recursively.

    `name` is the field or key that holds the value, which decides whether a text is secret.
    """
    match value:
        case Payload():
            return Payload(size_bytes=value.size_bytes)
        case JobSpec() | Dependency():
            return _cleared_spec(value)
        case OutputTail():
            return None
        case str() if name in _TEXTS:
            return value and HIDDEN
        case DirectoryReport():
            return replace(value, names=())
        case tuple() if name == "values":
            return ()
        case tuple() if name in ("argv", "warnings", "last_failures"):
            return value and (HIDDEN,)
        case Struct():
            return replace(value, **_cleared("", asdict(value)))
        case dict():
            return {key: _cleared(key, each) for key, each in value.items()}
        case list() | tuple():
            return [_cleared("", each) for each in value]
    return value


def _cleared_spec(value: Any, *, is_public: bool = True) -> Any:
    """Returns a copy of a job's spec in which the fields that viewers may not see are cleared.

    Nested structs and tuples keep their shape, because the rest of the state refers to them.
    """
    match value:
        case Payload():
            return Payload(size_bytes=value.size_bytes)
        case Struct():
            public = {name for name in value.__struct_fields__ if audience_of(type(value), name) is Audience.EVERYBODY}
            fields = {
                name: _cleared_spec(each, is_public=is_public and name in public)
                for name, each in asdict(value).items()
            }
            return replace(value, **fields)
        case tuple():
            return tuple(_cleared_spec(each, is_public=is_public) for each in value)
        case str() if not is_public:
            return value and HIDDEN
    return value if is_public else type(value)()
