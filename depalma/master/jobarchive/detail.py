"""The detail of an archived job as bytes: a format number and msgpack, compressed. [pure]

This runs in a thread, but one call of msgspec holds the interpreter until it returns: a second for a million retried
tasks, in which the event loop sends no heartbeat. So the long parts of a job are encoded and decoded piece by piece.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from functools import cache
from typing import Any, get_args, get_origin

import msgspec
from msgspec import Raw, Struct

from depalma.master.state.completions import CompletionsRecord
from depalma.master.state.snapshot.records import JobRecord
from depalma.upgrades.snapshots import upgrade_job

#: Raised by each release that stores a job in another form.
FORMAT = 2
#: Bytes that are handled in one call, and entries of a list.
_PIECE_BYTES = 1 << 20
_PIECE_ENTRIES = 1_000
#: The headers of msgpack that have a length of four bytes.
_ARRAY_32, _BIN_32 = b"\xdd", b"\xc6"


def encode(job: JobRecord) -> bytes:
    """Returns a job's record as compressed msgpack, preceded by the format number."""
    compressor = zlib.compressobj(2)
    pieces = _pieces(job) if len(job.states) > _PIECE_ENTRIES else [msgspec.msgpack.encode(job)]
    compressed = [compressor.compress(bytes([FORMAT])), *filter(None, map(compressor.compress, pieces))]
    return b"".join([*compressed, compressor.flush()])


def _pieces(value: object) -> Iterator[bytes]:
    """Yields the msgpack of a value in pieces, so that no single call of msgspec holds the GIL for long."""
    if isinstance(value, JobRecord | CompletionsRecord):
        yield _ARRAY_32 + len(value.__struct_fields__).to_bytes(4)
        for field in msgspec.structs.astuple(value):
            yield from _pieces(field)
    elif isinstance(value, list):
        yield _ARRAY_32 + len(value).to_bytes(4)
        for start in range(0, len(value), _PIECE_ENTRIES):
            yield b"".join(map(msgspec.msgpack.encode, value[start : start + _PIECE_ENTRIES]))
    elif isinstance(value, bytes):
        yield _BIN_32 + len(value).to_bytes(4)
        yield value
    else:
        yield msgspec.msgpack.encode(value)


def decode(detail: bytes) -> JobRecord:
    """Returns the job's record from the bytes that `encode` has made.

    Errors: ValueError, TypeError, zlib.error, msgspec.MsgspecError.
    """
    decompressor, data = zlib.decompressobj(), bytearray()
    step = max(1, _PIECE_BYTES // 100)  # columns may shrink to a hundredth and less
    for start in range(0, len(detail), step):
        data += decompressor.decompress(detail[start : start + step])
        if decompressor.eof:  # What follows is for results.py.
            break
    if not decompressor.eof:
        raise ValueError("it is cut short")
    number = int.from_bytes(data[:1])
    if not 1 <= number <= FORMAT:
        raise ValueError(f"it has format {number}; this release reads formats 1 to {FORMAT}: upgrade it")
    job: JobRecord = _decoded(Raw(memoryview(data)[1:]), JobRecord)
    if number < FORMAT:
        upgrade_job(job)
    return job


def _decoded(data: Raw, kind: Any) -> Any:
    """Decodes msgpack to the type `kind`. Large values are decoded in pieces, so that the GIL is not held for long."""
    if len(data) > _PIECE_BYTES:
        view = memoryview(data)
        if kind is bytes and view[:1] == _BIN_32:
            # A column of 80 MB is not copied. The memoryviews that msgspec 0.19 decodes are not reliable.
            return view[len(_BIN_32) + 4 :]
        if get_origin(kind) is list:
            entry = _decoder(get_args(kind)[0])
            return [entry.decode(each) for each in _decoder(list[Raw]).decode(data)]
        if kind is JobRecord:
            return _by_field(data, JobRecord)
        if CompletionsRecord in get_args(kind):
            return _by_field(data, CompletionsRecord)
    return _decoder(kind).decode(data)


def _by_field(data: Raw, kind: type[Struct]) -> Struct:
    """Decodes an array-like struct one field at a time."""
    # An earlier release may have written fewer fields.
    fields = zip(_decoder(list[Raw]).decode(data), msgspec.structs.fields(kind), strict=False)
    return kind(*(_decoded(value, field.type) for value, field in fields))


@cache
def _decoder(kind: Any) -> msgspec.msgpack.Decoder[Any]:
    return msgspec.msgpack.Decoder(kind)
