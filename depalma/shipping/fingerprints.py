"""Gives equal values an equal fingerprint, in every run of a program, although their pickles differ.

A pickle depends on the order of sets, which changes with each run; on which equal texts are one object; and on the
large data that was sent before it. So the value is pickled a second time, by the same pickler, into a hash. That pass
sorts sets, writes equal texts as one, and leaves out the file names of code, which change with a notebook's kernel.
Everything else counts, also the order of a dictionary and which lists are one object, since a task can tell.
"""

from __future__ import annotations

import copyreg
import hashlib
import io
import pickle
from collections.abc import Callable, Mapping
from types import CodeType, FunctionType
from typing import Any

from depalma.model.data.fingerprints import as_prefix, fingerprint_in
from depalma.shipping import merging_keys, pickling
from depalma.shipping.large_data import LARGE_BYTES
from depalma.shipping.pickling import PROTOCOL, Dump, FutureArgument, Nested

_NUMBERS = frozenset({int, float, bool})
_SETS = (set, frozenset)
#: So many of the objects in a member of a set decide its place. Members that are alike up to there keep their order.
_SORTED_BY = 100


def with_fingerprint(pickle_into: Callable[[type[Dump]], bytes], *, if_cheap: bool = False) -> bytes:
    """Returns the pickle that this function writes, with its fingerprint. Errors: whatever pickling raises.

    `if_cheap` is for a value of `Client.put` or an initializer, of which nobody knows yet whether `reuse` will need it.
    """
    pickled = pickle_into(Dump)
    pieces, _ = pickling.as_packed(pickled).parts or ([pickled], [])
    if if_cheap and sum(len(one) if isinstance(one, bytes) else one.end - one.begin for one in pieces) > LARGE_BYTES:
        return pickled
    try:
        return pickling.prefixed(as_prefix(pickle_into(_Hash)), pickled)
    except RecursionError:  # The second pass goes a little deeper. Without a fingerprint, the bytes count.
        return pickled


class _Hash(Dump):
    """A run of a pickler whose result is the digest of the value's canonical form."""

    is_sent = False

    def __init__(self, stored: bool) -> None:
        super().__init__(stored)
        self._hash = hashlib.sha256()
        self._texts: dict[type, dict[Any, Any]] = {str: {}, bytes: {}}
        self._sets: dict[int, tuple[object, list[object]]] = {}  #: by `id`: each set, kept alive, and its form

    def write(self, data: Any, /) -> None:
        """Hashes what the pickler writes."""
        view = pickle.PickleBuffer(data).raw()
        # The first pass has made an attachment of large data, and finding that is faster than hashing.
        self._hash.update(self._blob_of(view).digest.encode() if len(view) >= LARGE_BYTES else view)

    def result(self) -> bytes:
        """Returns the digest."""
        return self._hash.digest()

    def stays_inside(self, buffer: pickle.PickleBuffer) -> bool:
        """Has every buffer written."""
        return True

    def sizes_at_risk(self, pickler: pickle.Pickler) -> merging_keys.Sizes:
        """Returns none, since they follow from the value."""
        return []

    def reduce_nested(self, value: Any, *, with_step: bool = True) -> tuple[Any, ...] | None:
        """Returns the reduction of a future or an earlier pickle, which counts by its own fingerprint."""
        if issubclass(type(value), FutureArgument):
            value = value._as_argument()
        if not issubclass(type(value), Nested):
            return None
        without_versions = value.data[len(getattr(value.data, "versions", b"")) :]  # Those have addresses.
        return value._opener(), (value._step, fingerprint_in(value.data) or without_versions)

    def prepare(self, pickler: pickle.Pickler) -> None:
        """Sets `persistent_id`, the only hook to which a pickler shows texts and sets."""
        pickler.persistent_id = self._canonical  # type: ignore[method-assign]

    def _canonical(self, value: Any) -> object:
        """Returns what is written in place of a value; None if it is written itself."""
        kind = type(value)
        if kind in _NUMBERS:
            return None
        if kind is str or (kind is bytes and len(value) < LARGE_BYTES):
            return self._texts[kind].setdefault(value, value)
        if kind is bytes:
            return bytes, self._blob_of(memoryview(value)).digest
        if kind is CodeType:
            return value.replace(co_filename="")
        if issubclass(kind, _SETS) and _has_reduction_of_set(kind):
            if id(value) not in self._sets:
                _, (members,), state = value.__reduce__()
                self._sets[id(value)] = value, [kind, state, *_sorted(members)]
            return self._sets[id(value)][1]
        if issubclass(kind, type) and "__dataclass_fields__" in vars(value):
            self._hide_defaults_in_doc(vars(value))
        return None

    def _hide_defaults_in_doc(self, dataclass: Mapping[str, Any]) -> None:
        """Python may write a dataclass's defaults into its docstring: a set in its order, a function with its address.

        The defaults count by themselves.
        """
        doc = dataclass.get("__doc__")
        if type(doc) is str and doc not in self._texts[str]:
            steady = doc
            for name, field in dataclass["__dataclass_fields__"].items():
                if f"{name}: " in doc and type(field.default) not in (*_NUMBERS, str):
                    steady = steady.replace(f" = {field.default!r}", "")
            self._texts[str][doc] = steady


def _has_reduction_of_set(kind: Any) -> bool:
    """Returns whether a set or a subclass of it is pickled as nothing but its members and attributes."""
    if kind.__reduce_ex__ is not object.__reduce_ex__ or kind in copyreg.dispatch_table:
        return False
    return kind.__reduce__ in (set.__reduce__, frozenset.__reduce__)


def _sorted(members: list[Any]) -> list[Any]:
    """Returns the members of a set in an order that depends on their values alone."""
    return sorted(members) if _are_comparable(members) else sorted(members, key=_first_parts)


def _are_comparable(members: Any) -> bool:
    return set(map(type, members)) in ({str}, {bytes}, {int})


class _EnoughParts(Exception):
    """Ends the pickling of a member."""


def _first_parts(member: object) -> list[tuple[str, Any]]:
    """Returns the first texts, numbers and names that pickling a member meets.

    Taking only the first ones bounds the time for members that refer to much data, or to each other.
    """
    parts: list[tuple[str, Any]] = []

    def note(value: Any) -> object:
        kind = type(value)
        if len(parts) >= _SORTED_BY:
            raise _EnoughParts
        if kind in _NUMBERS or kind is str or kind is bytes:
            parts.append((kind.__name__, value))
        elif kind is FunctionType or issubclass(kind, type):
            parts.append(("name", value.__qualname__))
        elif issubclass(kind, _SETS):
            parts.append(("set", [*map(ascii, sorted(value))] if _are_comparable(value) else [str(len(value))]))
        else:
            parts.append(("object", kind.__name__))
            return None
        return True  # The pickler does not look inside.

    pickler = pickle.Pickler(io.BytesIO(), PROTOCOL, buffer_callback=lambda view: note(view.raw()[:256].tobytes()))
    pickler.persistent_id = note  # type: ignore[method-assign]
    try:
        pickler.dump(member)
    except Exception:  # The plain pickler may also refuse a part. The order is then less steady, but never wrong.
        return parts
    return parts
