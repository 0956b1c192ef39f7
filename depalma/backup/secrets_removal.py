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
from depalma.model import OutputTail, Payload
from depalma.model.images import Image
from depalma.model.users import HIDDEN
from depalma.state.cluster_state import ClusterState
from depalma.state.snapshot import codec

#: The state hash of such a file, by which `restore` knows it.
NO_STATE_HASH = "0" * 32
#: Fields and details of events whose text is a secret, a command line or output, or may quote one.
_TEXTS = frozenset(
    {
        "command",
        "cwd",
        "ending",
        "error",
        "hash",
        "output",
        "reason",
        "secret",
        "secret_hash",
        "stderr",
        "stdout",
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
        case Image():
            return replace(value.summary(), reference=HIDDEN, packages=())
        case OutputTail():
            return None
        case str() if name in _TEXTS:
            return value and HIDDEN
        case dict() if name == "env":
            return {}
        case tuple() if name in ("argv", "warnings"):
            return value and (HIDDEN,)
        case Struct():
            return replace(value, **_cleared("", asdict(value)))
        case dict():
            return {key: _cleared(key, each) for key, each in value.items()}
        case list() | tuple():
            return [_cleared("", each) for each in value]
    return value
