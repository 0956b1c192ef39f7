"""Pickles a value for a worker: takes out its large data, and notes the modules that it refers to."""

from __future__ import annotations

import functools
import operator
import pickle
import sys
import types
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from depalma.shipping import import_scan, installed, loading
from depalma.shipping.large_data import LARGE_BYTES, REPEATED_BYTES, STEADY_BYTES, Blob, Piece, recent, steady_arrays

if TYPE_CHECKING:
    from depalma.shipping.user_code import Version

PROTOCOL = 5
_STORED_BYTES = 1024
_CACHED_FUNCTION = type(functools.cache(len))


class Packed(bytes):
    """A pickle that needs more than its bytes. One that does not is plain `bytes`."""

    blobs: tuple[Blob, ...] = ()  #: its large data
    modules: frozenset[str] = frozenset()  #: those that it refers to, and that may be user code
    has_bytecode = False
    code: Version | None = None  #: the user code that it runs with, once that is chosen
    parts: tuple[list[Piece], list[Blob | Packed]] | None = None  #: the pickle that it stands for, and its buffers


class Applied:
    """Is unpickled as `function(*arguments)`."""

    def __init__(self, function: Callable[..., Any], *arguments: object) -> None:
        self._reduced = function, arguments

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduced


class Nested:
    """A value that was pickled before; `_opener` makes it from `data` in the worker."""

    data: bytes

    def _opener(self) -> Callable[[bytes], Any]:
        return pickle.loads

    def __reduce__(self) -> tuple[Any, ...]:
        return self._opener(), (self_contained(self.data),)  # for other picklers than ours


def dumps(value: object, *, stored: bool = False) -> bytes:
    """Returns the pickle of any value; what a worker cannot import (`__main__`, lambdas) is pickled by value.

    `stored`: it is known to be used often, and its arrays arrive read-only. Errors: whatever pickling raises.
    """
    of_script = type(value) is types.FunctionType and value.__module__ == "__main__"
    if not (of_script or _by_value_wanted()):
        try:
            return _Dump(stored).of(value, _PlainPickler)
        except (pickle.PicklingError, AttributeError, TypeError):
            pass
    return _Dump(stored).of(value, _cloud_pickler())


def self_contained(data: bytes) -> bytes:
    """Returns the pickle with all its data in it, as workers of any release can load it."""
    if not isinstance(data, Packed) or data.parts is None:
        return bytes(data)
    pieces, buffers = data.parts
    whole = b"".join(one if isinstance(one, bytes) else one[0].data[one[1] : one[2]] for one in pieces)
    if not buffers:
        return whole
    given = [bytearray(one.data) if isinstance(one, Blob) else self_contained(one) for one in buffers]
    return pickle.dumps(Applied(functools.partial(pickle.loads, buffers=given), whole), PROTOCOL)


def _by_value_wanted() -> bool:
    """Returns whether the user asked cloudpickle to send whole modules (`cloudpickle.register_pickle_by_value`)."""
    if "cloudpickle" not in sys.modules:
        return False
    import cloudpickle  # waits, if another thread is still importing it

    return bool(cloudpickle.list_registry_pickle_by_value())


class _Dump:
    """One run of a pickler: its file, and what it found."""

    def __init__(self, stored: bool) -> None:
        self.modules: set[str] = set()
        self.has_bytecode = False
        self._stored = stored
        self._large_bytes = REPEATED_BYTES if stored else LARGE_BYTES
        self._buffers: list[Blob | Packed] = []
        self._written: list[Any] = []
        self.write = self._written.append

    def of(self, value: object, kind: Any) -> bytes:
        pickler = kind(self, PROTOCOL, buffer_callback=self._stays_inside)
        pickler.found = self
        pickler.dump(value)
        data: bytes = self._written[0]
        if self._buffers or len(self._written) > 1 or self._stored:
            data = self._with_attachments()
        if not self.modules.isdisjoint(import_scan.IMPORTING_MODULES):
            self.modules.add(import_scan.COMPUTED)
        modules = self.modules and frozenset(name for name in self.modules if installed.may_be_own(name))
        if modules or self.has_bytecode:
            data = data if isinstance(data, Packed) else Packed(data)
            data.modules, data.has_bytecode = frozenset(modules), self.has_bytecode
        return data

    def nested(self, value: Nested) -> tuple[Any, ...]:
        data = value.data
        if isinstance(data, Packed):
            self.modules |= data.modules
            self.has_bytecode |= data.has_bytecode
            if data.blobs:  # as a buffer, so that `self_contained` can exchange it
                return value._opener(), (Applied(bytes, pickle.PickleBuffer(data)),)
        return value._opener(), (bytes(data),)

    def _stays_inside(self, buffer: pickle.PickleBuffer) -> bool:
        view = buffer.raw()
        if isinstance(view.obj, Packed):
            self._buffers.append(view.obj)
        elif (steady := steady_arrays.get()) is not None and (blob := steady.blob_of(view)) is not None:
            self._buffers.append(blob)
        elif len(view) >= self._large_bytes:
            self._buffers.append(self._blob_of(view))
        else:
            return True
        return False

    def _blob_of(self, view: memoryview) -> Blob:
        return Blob(bytes(view)) if self._stored else recent.blob_of(view)

    def _pieces_of(self, data: bytes) -> list[Piece]:
        if self._stored and len(data) > _STORED_BYTES:
            return [(Blob(data), 0, len(data))]
        return recent.pieces_of(data, STEADY_BYTES if self._buffers and steady_arrays.get() else REPEATED_BYTES)

    def _with_attachments(self) -> bytes:
        pieces: list[Piece] = []
        small: list[memoryview] = []
        for view in _without_frames(self._written):
            if len(view) < LARGE_BYTES:
                small.append(view)
            else:
                pieces += [*self._pieces_of(b"".join(small)), (self._blob_of(view), 0, len(view))]
                small = []
        pieces += self._pieces_of(b"".join(small))
        if len(pieces) == 1 and isinstance(pieces[0], bytes) and not self._buffers:
            return pieces[0]
        ranges = [one if isinstance(one, bytes) else (one[0].digest, one[1], one[2]) for one in pieces]
        buffers = [one.digest if isinstance(one, Blob) else bytes(one) for one in self._buffers]
        packed = Packed(pickle.dumps(Applied(loading.assemble, ranges, buffers, self._stored), PROTOCOL))
        blobs = [one[0] for one in pieces if not isinstance(one, bytes)]
        blobs += [blob for one in self._buffers for blob in ((one,) if isinstance(one, Blob) else one.blobs)]
        packed.blobs, packed.parts = tuple(dict.fromkeys(blobs)), (pieces, self._buffers)
        return packed


def _without_frames(written: list[Any]) -> Iterator[memoryview]:
    """Yields what a pickler wrote, without the FRAME opcodes: they are optional, and move with every byte before them.

    A pickler writes frame by frame. Long bytes and texts are in no frame: their opcode ends one write, and they are the
    next one.
    """
    yield memoryview(written[0])[:2]  # PROTO
    is_content = False
    for part in (written[0][2:], *written[1:]):
        view = part.raw() if isinstance(part, pickle.PickleBuffer) else memoryview(part)
        if is_content:
            is_content = False
        elif bytes(view[:1]) == pickle.FRAME:
            is_content = len(view) > 9 + int.from_bytes(view[1:9], "little")
            view = view[9:]
        else:
            is_content = len(view) > 4  # a frame of less than 4 bytes has no opcode
        yield view


class _PlainPickler(pickle.Pickler):
    found: _Dump

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, Nested):
            return self.found.nested(value)
        module = getattr(value, "__module__", None)
        if type(module) is str:
            if module == "__main__":
                raise pickle.PicklingError("no worker has the script")
            self.found.modules.add(module)
        return NotImplemented


@functools.cache
def _cloud_pickler() -> type:
    import cloudpickle

    class CloudPickler(cloudpickle.Pickler):  # type: ignore[misc]
        found: _Dump

        def reducer_override(self, value: Any) -> Any:
            found, kind = self.found, type(value)
            if issubclass(kind, Nested):
                return found.nested(value)
            if kind is _CACHED_FUNCTION and (value.__module__ == "__main__" or "<locals>" in value.__qualname__):
                decorator = Applied(functools.partial(functools.lru_cache, **value.cache_parameters()))
                return operator.call, (decorator, value.__wrapped__)
            reduced = super().reducer_override(value)
            if reduced is not NotImplemented:
                if kind is types.FunctionType:
                    found.has_bytecode = True
                    found.modules |= import_scan.in_code(value.__code__, value.__globals__.get("__package__") or "")
            elif issubclass(kind, types.ModuleType):
                found.modules.add(value.__name__)
            elif callable(value) and type(module := getattr(value, "__module__", None)) is str:
                found.modules.add(module)  # of other objects the class comes by
            return reduced

    return CloudPickler
