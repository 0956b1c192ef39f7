"""Makes a saved snapshot fit to be given to others: the shape of the cluster stays, what may be secret goes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import asdict, replace

from depalma.backup.snapshot_inspection import load
from depalma.consensus import recovery
from depalma.model import JobSpec, OutputTail, Payload
from depalma.model.jobs import Dependency
from depalma.model.users import HIDDEN
from depalma.model.visibility import Audience, audience_of
from depalma.model.working_directory import DirectoryReport
from depalma.state.cluster_state import ClusterState
from depalma.state.snapshot import codec

#: The state hash of such a file, by which `restore` knows it.
NO_STATE_HASH = "0" * 32
#: Fields and details of events whose text is a secret, a command line or output, or may quote one.
_TEXTS = frozenset(
    {
        "command",
        "ending",
        "error",
        "hash",
        "login",  # No view shows the login of a job.
        "output",
        "reason",
        "secret",
        "secret_hash",
        "url",
    }
)


def remove_secrets(path: Path) -> None:
    """Rewrites a saved snapshot. Errors: Damaged, OSError."""
    loaded = load(path)
    path.unlink()
    recovery.write_file(path, loaded.saved.header, _pieces(loaded.machine.state))


def _pieces(state: ClusterState) -> Iterator[bytes]:
    state.dedup.younger, state.dedup.older = {}, {}  # whoever knows a request's key can have its answer again
    state.audit.clear()
    pieces, decoder = codec.encode(state, NO_STATE_HASH), msgspec.msgpack.Decoder(codec.AnyPiece)
    yield next(pieces)
    for data in pieces:
        yield msgspec.msgpack.encode(_cleared("", decoder.decode(data)))


def _cleared(name: object, value: Any) -> Any:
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
        case tuple() if name in ("argv", "warnings"):
            return value and (HIDDEN,)
        case Struct():
            return replace(value, **_cleared("", asdict(value)))
        case dict():
            return {key: _cleared(key, each) for key, each in value.items()}
        case list() | tuple():
            return [_cleared("", each) for each in value]
    return value


def _cleared_spec(value: Any, *, is_public: bool = True) -> Any:
    """Clears what viewers may not see of a specification. Its parts stay, as the rest of the state refers to them."""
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
