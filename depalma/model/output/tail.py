"""The end of an attempt's output, which the masters keep, so that it outlives its host. [pure]

An attempt without output has none. A short one is part of the report; for a longer one the report names a blob: several
are packed into one (items.py), as a file for each would cost the masters' disks more than running it.
"""

from __future__ import annotations

import msgspec
from msgspec import Struct

#: Bytes kept of the end of each stream.
TAIL_BYTES = 64 * 1024
#: Up to this size, both streams of an attempt together are kept in the log and the state.
INLINE_TAIL_BYTES = 256
#: Longest reason why a tail was not kept.
_MAX_REASON = 300


class OutputTail(Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """Where the end of an attempt's output is: here (`inline`), or item `item` of the blob `digest`; or why it is not
    kept. All empty, in a report that no master has seen: it is still to be uploaded."""

    inline: bytes = b""
    digest: str = ""
    item: int = 0
    lost: str = ""

    @property
    def is_due(self) -> bool:
        """Whether the agent has yet to upload the tail."""
        return not (self.inline or self.digest or self.lost)


class AttemptTail(Struct, frozen=True, array_like=True, gc=False):
    """The end of both streams, and how many bytes each had in all."""

    stdout: bytes
    stdout_bytes: int
    stderr: bytes
    stderr_bytes: int
    #: the streams whose middle the host has dropped, as they were over the limit; None in a tail from before 0.8
    cut: tuple[str, ...] | None = None

    def of(self, stream: str) -> tuple[bytes, int]:
        """Returns the end of `stdout`, `stderr` or `both`, and the offset in the whole at which it begins."""
        if stream == "both":  # Only the host knows in which order they were written.
            data = self.stdout + self.stderr
            return data, self.stdout_bytes + self.stderr_bytes - len(data)
        data, size_bytes = (self.stderr, self.stderr_bytes) if stream == "stderr" else (self.stdout, self.stdout_bytes)
        return data, size_bytes - len(data)

    def shows_damage(self, stream: str, piece: bytes, offset: int, size_bytes: int) -> bool:
        """Returns whether this tail shows another copy of a stream to be truncated, or overwritten with zeros.

        That copy has `size_bytes` in all, and `piece` at `offset`.
        """
        data, begin = self.of(stream)
        if size_bytes != begin + len(data):
            return size_bytes < begin + len(data)
        # The order of both streams is not known here, but their last TAIL_BYTES all occur in the two tails.
        return b"\0" in piece[max(0, size_bytes - TAIL_BYTES - offset) :] and b"\0" not in data


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(AttemptTail).decode


def pack(tail: AttemptTail) -> bytes:
    return _encode(tail)


def unpack(data: bytes) -> AttemptTail:
    """Decodes and validates a tail. Errors: ValueError if the bytes are damaged."""
    try:
        tail = _decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ValueError(f"the kept output is damaged: {error}") from error
    if tail.stdout_bytes < len(tail.stdout) or tail.stderr_bytes < len(tail.stderr):
        raise ValueError("the kept output is damaged: it is longer than the whole")
    return tail


def not_kept(reason: str) -> OutputTail:
    """Returns the record that stands for the end of an attempt's output if that could not be stored, and says why."""
    return OutputTail(lost=reason[:_MAX_REASON] or "for no known reason")
