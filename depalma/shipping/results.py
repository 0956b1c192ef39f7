"""The bytes of a task's result: a plain pickle, and behind its end, where `pickle.loads` does not look, a trailer.

    pickle | details (a pickle of built-in types) | length of the details (u64) | MAGIC

The details have the worker's Python, and for an exception its parts (exception_parts.py). Values of built-in types
have no trailer.

Large buffers, such as those of arrays, stand in the pickle, so that any program can load it. But they
are aligned, and the details say where they are. So they are written straight from the array's memory, and a reader that
knows of this uses them where they lie.
"""

from __future__ import annotations

import pickle
import sys
from collections.abc import Sequence
from typing import Any, NamedTuple, NoReturn

from depalma.shipping import script

MAGIC = b"\0DPR1"
PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
_END_BYTES = 8 + len(MAGIC)
_ALIGNMENT = 64
#: Each pickle that has a function or a class by value has these bytes.
_BY_VALUE = b"cloudpickle"
#: A shorter result has room for neither a definition nor a buffer.
_TINY_BYTES = 64
#: Values of these types name no class and have no buffer.
_SCALARS = frozenset({type(None), bool, int, float})
#: The opcodes that may stand before a large buffer or string, and how many bytes its length has after each.
_LENGTH_BYTES = {pickle.BYTEARRAY8: 8, pickle.BINBYTES8: 8, pickle.BINBYTES: 4, pickle.BINUNICODE: 4}
#: A pickler writes the contents of a buffer or a string apart from the opcodes if they have this size.
_APART_BYTES = 64 * 1024

#: What a pickler writes at once. It hands over a large buffer as it is, without a copy.
_Written = bytes | bytearray | pickle.PickleBuffer
Data = bytes | bytearray | memoryview


class _BufferPlace(NamedTuple):
    """Where a large buffer stands in a pickle."""

    opcode: int
    begin: int
    end: int


class _Parts(list[_Written]):
    """A file for a pickler that keeps each write as it is, so that large buffers are not copied."""

    write = list.append

    def mention(self, text: bytes) -> bool:
        """Returns whether the pickle has these bytes outside its large buffers and strings, which are not read."""
        opcodes: bytes | bytearray = b""
        for part in self:
            if isinstance(part, pickle.PickleBuffer):
                continue
            if len(part) < _APART_BYTES or part.startswith(pickle.FRAME) or not _header_of(opcodes, len(part)):
                if text in part:
                    return True
                opcodes = part
        return False


def dump_pieces(value: object) -> list[Data]:
    """Pickles what a function returned, in pieces that refer to large buffers without copying them.

    Errors: RuntimeError that names the part that cannot be pickled.
    """
    if type(value) in _SCALARS:  # the results of most short tasks
        return [pickle.dumps(value, 5)]
    try:
        parts = _dump(value)
    except Exception as error:
        from depalma.shipping.unpicklable import culprit

        part = culprit("result", value, dumps)
        if part.is_future:
            raise RuntimeError(f"{part.path} is a future, which cannot leave its task: return its result()") from None
        raise RuntimeError(
            f"the result, of type {type(value).__qualname__}, cannot be pickled: {error}; "
            f"{part}: return plain data in its place"
        ) from None
    pieces, places = _aligned(parts)
    if parts.mention(pickle.STACK_GLOBAL):
        pieces.append(_trailer({"buffers": [tuple(place) for place in places]} if places else {}))
    return pieces


def _aligned(parts: _Parts) -> tuple[list[Data], list[_BufferPlace]]:
    """Inserts padding into a pickle so that each large buffer is aligned.

    Returns the pieces, and the positions of the buffers.
    """
    pieces: list[Data] = []
    places: list[_BufferPlace] = []
    size_bytes = 0
    for part in parts:
        piece = part.raw() if isinstance(part, pickle.PickleBuffer) else part
        header = _header_of(pieces[-1], len(piece)) if piece is not part else b""
        if header:
            # The padding is a string of bytes that is pushed and popped, which takes three bytes besides.
            filler = -(size_bytes + 3) % _ALIGNMENT
            padding = pickle.SHORT_BINBYTES + bytes([filler]) + bytes(filler) + pickle.POP
            pieces[-1] = b"".join((pieces[-1][: -len(header)], padding, header))
            size_bytes += len(padding)
            places.append(_BufferPlace(size_bytes - len(header), size_bytes, size_bytes + len(piece)))
        pieces.append(piece)
        size_bytes += len(piece)
    return pieces, places


def _header_of(before: Data, size_bytes: int) -> bytes:
    """Returns the opcode and length with which the write before a buffer ends; empty bytes if it ends otherwise."""
    for opcode, width in _LENGTH_BYTES.items():
        header = opcode + size_bytes.to_bytes(8, "little")[:width]
        if before[-len(header) :] == header:
            return header
    return b""


def dump_error(error: BaseException, limit_bytes: int) -> bytes:
    """Returns the bytes of the exception that a function raised.

    If they exceed `limit_bytes`, only its name and the start of its message are kept.
    """
    from depalma.shipping import exception_parts

    name, message = exception_parts.name_of(error), exception_parts.message_of(error)[:200]
    stand_in = pickle.dumps(RuntimeError(f"{name}: {message}"), 5)
    try:
        details = exception_parts.take_apart(error, dumps)
        data = _with_details(exception_parts.pickle_or_none(error, dumps) or stand_in, details)
        if len(data) <= limit_bytes:
            return data
        problem = f"it has {len(data)} bytes pickled; allowed: {limit_bytes}"
    except BaseException as failure:  # the methods of the user's class may do anything
        problem = f"reading it raised {type(failure).__name__}"
    return _with_details(stand_in, {"exceptions": [{"name": name, "message": message, "problem": problem}]})


def dumps(value: object) -> bytes:
    """Returns the pickle of a value; cloudpickle is imported only when it is needed."""
    return b"".join(part.raw() if isinstance(part, pickle.PickleBuffer) else part for part in _dump(value))


def _dump(value: object) -> _Parts:
    """Pickles a result with the standard pickler, or by value if that fails or the result refers to the script."""
    by_name = _Parts()
    try:
        pickle.dump(value, by_name, 5)
    except Exception:
        by_name.clear()
    if by_name and (not script.is_in_worker() or not by_name.mention(b"__main__")):
        return by_name
    from depalma.shipping import by_value, versions

    # Classes of the script go by value, so that another program can read the result too.
    parts = _Parts()
    pickler = by_value.Pickler(parts, 5)
    try:
        if not pickler.try_to_dump(value):  # An annotation may be the cause.
            pickler = by_value.Pickler(parts := _Parts(), 5)
            pickler.try_annotations()
            pickler.dump(value)
    except Exception:
        if not by_name:
            raise
        return by_name  # the task has put something like a connection into the class or the globals of its methods
    if pickler.slots:  # The result may become the argument of another task.
        parts.insert(0, versions.as_prefix(script.versions_for_result(pickler.slots)))
    return parts


def details_of(data: Data) -> dict[str, Any]:
    """Returns the details in a result's trailer; empty if it has none."""
    if data[-len(MAGIC) :] != MAGIC:
        return {}
    length = int.from_bytes(data[-_END_BYTES : -len(MAGIC)], "little")
    return dict(pickle.loads(data[-_END_BYTES - length : -_END_BYTES]))


def load_value(data: Data) -> Any:
    """Returns what a function returned. If `data` is writable, large arrays keep it as their memory.

    Errors: whatever unpickling raises.
    """
    if len(data) < _TINY_BYTES:  # the results of most short tasks
        return pickle.loads(data)
    details = details_of(data)
    if not details:
        return _load_without_trailer(data)
    python = details["python"]
    if "buffers" not in details or isinstance(data, bytes):
        return loads(data, python)
    view = memoryview(data)
    rest: list[Data] = []
    buffers = []
    position = 0
    for place in map(_BufferPlace._make, details["buffers"]):
        rest += [view[position : place.opcode], pickle.NEXT_BUFFER]
        if view[place.opcode] != pickle.BYTEARRAY8[0]:
            rest.append(pickle.READONLY_BUFFER)
        buffers.append(view[place.begin : place.end])
        position = place.end
    return loads(b"".join([*rest, view[position:]]), python, buffers)


def loads(data: Data, python: str, buffers: Sequence[memoryview] = ()) -> Any:
    """Unpickles data that was made by the Python version `python`, which is empty if nobody knows it.

    The classes and functions of another version come without their bytecode, which may crash the interpreter.
    Errors: HostMismatch, and whatever unpickling raises.
    """
    if python == PYTHON or _BY_VALUE not in (data := bytes(data)):
        return pickle.loads(data, buffers=buffers)
    from depalma.shipping import other_python

    return other_python.loads(data, f"Python {python}" if python else "an unknown Python", buffers, _is_safe_to_load)


def _is_safe_to_load(data: bytes) -> bool:
    """Returns whether bytes are no pickle with bytecode, or else are a result, whose trailer names its Python."""
    return b"\x8c\x08CodeType" not in data or _BY_VALUE not in data or data.endswith(MAGIC)


class _NamesAClass(Exception):
    """A pickle has more than built-in types."""


class _BuiltInsOnly(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> NoReturn:
        raise _NamesAClass


class _Reader:
    """A file for an unpickler, which reads memory without a copy."""

    def __init__(self, data: Data) -> None:
        self._rest = memoryview(data)

    def read(self, size_bytes: int) -> Any:
        part, self._rest = self._rest[:size_bytes], self._rest[size_bytes:]
        return part

    def readinto(self, target: memoryview) -> int:
        target[:] = self.read(len(target))
        return len(target)

    def readline(self) -> NoReturn:
        raise pickle.UnpicklingError("a result has no opcodes of text")


def _load_without_trailer(data: Data) -> Any:
    """Unpickles a value of built-in types, or any value of the first release, which did not note its Python."""
    if len(data) < _APART_BYTES:
        return loads(data, "")
    try:  # Searching a large result for definitions would cost a pass over it.
        return _BuiltInsOnly(_Reader(data)).load()
    except _NamesAClass:
        pass
    return loads(data, "")


def _with_details(data: bytes, details: dict[str, Any]) -> bytes:
    return data + _trailer(details)


def _trailer(details: dict[str, Any]) -> bytes:
    """Returns the bytes that follow a result's pickle: the details with this Python's version, and their length."""
    packed = pickle.dumps({"python": PYTHON, **details}, 5)
    return b"".join((packed, len(packed).to_bytes(8, "little"), MAGIC))
