"""Pickles a value for a worker: takes out its large data, and notes the modules that it refers to."""

from __future__ import annotations

import functools
import operator
import pickle
import sys
import types
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Self

from depalma.shipping import import_scan, installed, loading, merging_keys, shared_arrays
from depalma.shipping.large_data import (
    LARGE_BYTES,
    REPEATED_BYTES,
    STEADY_BYTES,
    Blob,
    BlobRange,
    Piece,
    recent,
    steady_arrays,
)
from depalma.shipping.rebuilding import Applied, step

if TYPE_CHECKING:
    from depalma.shipping.by_value import Extras
    from depalma.shipping.user_code import Version

PROTOCOL = 5
_STORED_BYTES = 1024


class Packed(bytes):
    """A pickle together with what else it needs, such as attachments and modules.

    A pickle that needs nothing is plain `bytes`.
    """

    blobs: tuple[Blob, ...] = ()  #: its large data
    modules: frozenset[str] = frozenset()  #: those that it refers to, and that may be user code
    futures: tuple[Any, ...] = ()  #: the client's futures whose results it lacks
    future_keys: dict[object, int] | None = None  #: by which it names them, if not by their own (repeatable.py)
    is_read_only = False  #: how its large arrays arrive
    has_bytecode = False
    has_definitions = False  #: functions or classes that go by value
    versions = b""  #: of the globals and class attributes in it (versions.py)
    extras: Extras | None = None  #: what its functions want to have of the classes that they are given
    code: Version | None = None  #: the user code that it runs with, once that is chosen
    parts: tuple[list[Piece], list[Blob | Packed]] | None = None  #: the pickle that it stands for, and its buffers


class Nested:
    """A value that was pickled before; `_opener` makes it from `data` in the worker."""

    data: bytes
    #: The step of `rebuilding.py` that takes the place of the opener in a pickle that may have definitions.
    _step = ""
    #: The user holds it in place of the value, and may have put it into a set.
    is_placeholder = False

    def _opener(self) -> Callable[[bytes], Any]:
        """Returns the function that the worker calls on `data` to get the value back."""
        return pickle.loads

    def __reduce__(self) -> tuple[Any, ...]:
        return self._opener(), (self_contained(self.data),)  # for other picklers than ours


class FutureArgument:
    """The base of futures that may stand anywhere in a call. The task gets the future's value in its place."""

    def _as_argument(self) -> Nested:
        """Returns what is pickled in place of this future, from which the worker gets the future's value."""
        raise NotImplementedError

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, memo: object) -> Self:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        raise TypeError("a future can be pickled only as a part of a call: use its result() in its place")


class ResultOfTask(Nested):
    """What a future is pickled as. The classes of the script in its value become those of the worker's script."""

    _step = "stored_value"
    is_placeholder = True

    def __init__(self, data: Packed) -> None:
        self.data = data


def dumps(value: object, *, stored: bool = False, into: type[Dump] | None = None) -> bytes:
    """Returns the pickle of any value; what a worker cannot import (`__main__`, lambdas) is pickled by value.

    `stored`: it is known to be used often, and its arrays arrive read-only. `into` is for `fingerprints.py`.
    Errors: whatever pickling raises.
    """
    new_dump = functools.partial(into or Dump, stored)
    is_of_script = type(value) is types.FunctionType and value.__module__ == "__main__"
    plain = None if is_of_script else _dumps_plain(value, new_dump())
    return plain or _dumps_by_value(value, new_dump, None)


def dumps_call(
    function: object, arguments: object, keywords: object, extras: Extras | None = None, into: type[Dump] | None = None
) -> bytes:
    """Returns the pickle of a call.

    A `function` of None means the job's own function, and `extras` are what that function needs of the arguments'
    classes.
    """
    new_dump = functools.partial(into or Dump, False)
    plain = _dumps_plain((function, arguments, keywords), new_dump())
    if plain is not None:
        return plain
    if function is None:
        # The definitions in the arguments join those of the function, so that has to be loaded before them.
        function = Applied(step("job_function", types.NoneType))
    return _dumps_by_value((function, arguments, keywords), new_dump, extras)


def _dumps_plain(value: object, dump: Dump) -> bytes | None:
    """Pickles a value with the standard pickler, which avoids importing cloudpickle.

    Returns None if anything in the value has to go by value.
    """
    if _by_value_wanted():
        return None
    pickler = _PlainPickler(dump, PROTOCOL, buffer_callback=dump.stays_inside)
    dump.prepare(pickler)
    pickler.found = dump
    try:
        pickler.dump(value)
    except (pickle.PicklingError, AttributeError, TypeError):
        return None
    return None if dump.sizes_at_risk(pickler) else dump.result()


def _dumps_by_value(
    value: object,
    new_dump: Callable[[], Dump],
    extras: Extras | None,
    *,
    has_sizes: bool = False,
    has_failed: bool = False,
) -> bytes:
    """Pickles a value with cloudpickle.

    It starts over if the first pass finds that extras, or the sizes of sets with futures, have to be sent too. It
    also does if that `has_failed`, since an annotation may have been the cause.
    """
    from depalma.shipping import by_value, versions  # importing cloudpickle takes time, and many programs do without it

    dump = new_dump()
    pickler = by_value.Pickler(dump, PROTOCOL, buffer_callback=dump.stays_inside)
    dump.prepare(pickler)
    pickler.names_places = dump.is_sent
    pickler.reduce_first = dump.reduce_object
    pickler.extras = pickler.wanted_extras = extras or by_value.Extras()
    again = functools.partial(_dumps_by_value, new_dump=new_dump, has_sizes=has_sizes, has_failed=has_failed)
    if has_failed:
        pickler.try_annotations(new_dump().reduce_object)
        pickler.dump(value)
    elif not pickler.try_to_dump(value):
        return again(value, extras=extras, has_failed=True)
    if pickler.wanted_extras != pickler.extras:
        return again(value, extras=pickler.wanted_extras)
    if not has_sizes and (sizes := dump.sizes_at_risk(pickler)):
        checked = Applied(step("check_sizes", operator.itemgetter(0)), (value, sizes))
        return again(checked, extras=extras, has_sizes=True)
    dump.modules |= pickler.modules
    dump.has_bytecode |= pickler.has_bytecode
    dump.has_definitions |= pickler.has_bytecode or pickler.has_classes
    dump.extras = pickler.extras
    data = dump.result()
    if not (pickler.slots and dump.is_sent):
        return data
    packed = as_packed(data)
    packed.versions = versions.prefix_for(bytes(data), pickler.slots, _reduce_to_bytes)
    return prefixed(packed.versions, packed)


def _reduce_to_bytes(value: Any) -> tuple[Any, ...] | None:
    """For the version of a global: returns the reduction of a future or a `Nested` to the pickle that stands for it."""
    if issubclass(type(value), FutureArgument):
        value = value._as_argument()
    return (bytes, (bytes(value.data),)) if issubclass(type(value), Nested) else None


def prefixed(prefix: bytes, data: bytes) -> bytes:
    """Returns a pickle with further opcodes before it."""
    if not isinstance(data, Packed):
        return prefix + data
    packed = Packed(prefix + data)
    vars(packed).update(vars(data))
    if packed.parts is not None:
        packed.parts = [prefix, *packed.parts[0]], packed.parts[1]
    return packed


def as_packed(data: bytes) -> Packed:
    """Returns a pickle as a `Packed`, so that attributes can be set on it."""
    return data if isinstance(data, Packed) else Packed(data)


def self_contained(data: bytes) -> bytes:
    """Returns the pickle with all its data in it, so that any program can load it."""
    if not isinstance(data, Packed) or data.parts is None:
        return bytes(data)
    pieces, buffers = data.parts
    whole = b"".join(one if isinstance(one, bytes) else one.blob.data[one.begin : one.end] for one in pieces)
    if not buffers:
        return whole
    given = [bytearray(one.data) if isinstance(one, Blob) else self_contained(one) for one in buffers]
    return pickle.dumps(Applied(functools.partial(pickle.loads, buffers=given), whole), PROTOCOL)


def _assembly(pieces: list[Piece], buffers: list[Blob | Packed], *, read_only: bool) -> bytes:
    """Returns the pickle that has a worker put a value together from these parts."""
    ranges = [one if isinstance(one, bytes) else (one.blob.digest, one.begin, one.end) for one in pieces]
    named = [one.digest if isinstance(one, Blob) else bytes(one) for one in buffers]
    return pickle.dumps(Applied(loading.assemble, ranges, named, read_only), PROTOCOL)


def _by_value_wanted() -> bool:
    """Returns whether the user asked cloudpickle to send whole modules (`cloudpickle.register_pickle_by_value`).

    In a child of `spawn` the script is such a module, since it has a name that cloudpickle takes for importable.
    """
    main = sys.modules["__main__"]
    is_spawned = main.__name__ == "__mp_main__"
    if "cloudpickle" not in sys.modules and not is_spawned:
        return False
    import cloudpickle  # waits, if another thread is still importing it

    if is_spawned:
        cloudpickle.register_pickle_by_value(main)
    return bool(cloudpickle.list_registry_pickle_by_value())


class Dump:
    """One run of a pickler: its file, and what it found."""

    is_sent = True

    def __init__(self, stored: bool) -> None:
        self.modules: set[str] = set()
        self.futures: dict[object, None] = {}
        self.has_bytecode = False
        self.has_definitions = False
        self.extras: Extras | None = None
        self._stored = stored
        self._has_placeholders = False
        self._large_bytes = REPEATED_BYTES if stored else LARGE_BYTES
        self._buffers: list[Blob | Packed] = []
        self._written: list[Any] = []

    def prepare(self, pickler: pickle.Pickler) -> None:
        """Lets a subclass set the pickler's hooks."""

    def write(self, data: Any, /) -> None:
        """Keeps what the pickler writes as it is, so that large buffers are not copied."""
        self._written.append(data)

    def result(self) -> bytes:
        """Returns the pickle that was written, with its large parts as attachments.

        It is a `Packed` if it needs user code, definitions or futures.
        """
        data: bytes = self._written[0]
        if self._buffers or len(self._written) > 1 or self._stored:
            data = self._with_attachments()
        if not self.modules.isdisjoint(import_scan.IMPORTING_MODULES):
            self.modules.add(import_scan.COMPUTED)
        user_modules = frozenset(filter(installed.may_be_own, self.modules))
        if not (user_modules or self.has_definitions or self.futures):
            return data
        packed = as_packed(data)
        packed.modules = user_modules
        packed.futures = tuple(self.futures)
        packed.has_bytecode = self.has_bytecode
        packed.has_definitions = self.has_definitions
        packed.extras = self.extras
        return packed

    def reduce_object(self, value: Any) -> tuple[Any, ...] | None:
        """Returns the reduction of a shared array, a future or a `Nested`; None for any other value."""
        return shared_arrays.reduce_shared(value) or self.reduce_nested(value)

    def reduce_nested(self, value: Any, *, with_step: bool = True) -> tuple[Any, ...] | None:
        """Returns the reduction of a value that was pickled before, or of a future; None for any other."""
        if issubclass(type(value), FutureArgument):
            value = value._as_argument()
        if not issubclass(type(value), Nested):
            return None
        self._has_placeholders |= value.is_placeholder
        data = value.data
        opener = step(value._step, value._opener()) if with_step and value._step else value._opener()
        if isinstance(data, Packed):
            self.modules |= data.modules
            self.futures |= dict.fromkeys(data.futures)
            self.has_bytecode |= data.has_bytecode
            self.has_definitions |= data.has_definitions
            if data.blobs:  # as a buffer, so that `self_contained` can exchange it
                return opener, (Applied(bytes, pickle.PickleBuffer(data)),)
        return opener, (bytes(data),)

    def sizes_at_risk(self, pickler: pickle.Pickler) -> merging_keys.Sizes:
        """Returns the collections that have futures or stored values as keys, after the pickler has run."""
        if not self._has_placeholders:
            return []
        # A pickler shows built-in collections to no `reducer_override`, but its memo has all that it has written.
        pickled = (value for _, value in pickler.memo.copy().values())
        return merging_keys.sizes_at_risk(pickled, (FutureArgument, Nested))

    def stays_inside(self, buffer: pickle.PickleBuffer) -> bool:
        """The pickler's `buffer_callback`: returns whether a buffer stays in the pickle, and takes it as an attachment
        otherwise.
        """
        view = buffer.raw()
        if isinstance(view.obj, Packed):
            self._buffers.append(view.obj)
            return False
        steady = steady_arrays.get()
        blob = None if steady is None else steady.blob_of(view)
        if blob is None and len(view) >= self._large_bytes:
            blob = self._blob_of(view)
        if blob is not None:
            self._buffers.append(blob)
        return blob is None

    def _blob_of(self, view: memoryview) -> Blob:
        """Returns the attachment for a large buffer. That of `Client.put` lives only as long as its handle."""
        return recent.blob_of(view, keep=not self._stored)

    def _pieces_of(self, data: bytes) -> list[Piece]:
        """Splits a part of the pickle into bytes that stay inline, and ranges of attachments.

        A value of `Client.put` becomes an attachment whole unless it is tiny. For a call, what recent calls had too is
        referred to, so that it is uploaded once.
        """
        if self._stored and len(data) > _STORED_BYTES:
            return [BlobRange(Blob(data), 0, len(data))]
        return recent.pieces_of(data, STEADY_BYTES if self._buffers and steady_arrays.get() else REPEATED_BYTES)

    def _with_attachments(self) -> bytes:
        """Cuts the large and the repeated parts out of the written pickle, and returns a small pickle that reassembles
        it in the worker.
        """
        pieces: list[Piece] = []
        small: list[memoryview] = []
        for view in _without_frames(self._written):
            if len(view) < LARGE_BYTES:
                small.append(view)
            else:
                pieces += [*self._pieces_of(b"".join(small)), BlobRange(self._blob_of(view), 0, len(view))]
                small = []
        pieces += self._pieces_of(b"".join(small))
        if len(pieces) == 1 and isinstance(pieces[0], bytes) and not self._buffers:
            return pieces[0]
        packed = Packed(_assembly(pieces, self._buffers, read_only=self._stored))
        packed.is_read_only = self._stored
        blobs = [piece.blob for piece in pieces if isinstance(piece, BlobRange)]
        for buffer in self._buffers:
            blobs += [buffer] if isinstance(buffer, Blob) else buffer.blobs
        packed.blobs = tuple(dict.fromkeys(blobs))
        packed.parts = pieces, self._buffers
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
    """The standard pickler, which notes the modules that a value refers to, and fails on anything that has to go by
    value.
    """

    found: Dump

    def reducer_override(self, value: Any) -> Any:
        """Notes each value's module. Errors: PicklingError if it needs the script, so that cloudpickle takes over."""
        if isinstance(value, (Nested, FutureArgument)):
            if isinstance(value, FutureArgument) or value._step == "stored_value":
                raise pickle.PicklingError("the value may have definitions, which need the function to be loaded first")
            return self.found.reduce_nested(value, with_step=False)
        module = getattr(value, "__module__", None)
        if type(module) is str:
            if module == "__main__":
                raise pickle.PicklingError("no worker has the script")
            self.found.modules.add(module)
        return shared_arrays.reduce_shared(value) or NotImplemented
