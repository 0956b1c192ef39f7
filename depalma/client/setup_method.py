"""Finds the object with a `setup` method in the function of a call, and names it by its contents (ADR 0087)."""

from __future__ import annotations

import hashlib
import os
from types import FunctionType
from typing import TYPE_CHECKING, Any

from depalma.client import functions
from depalma.shipping import installed
from depalma.shipping.large_data import Blob
from depalma.shipping.pickling import as_packed
from depalma.shipping.preparation import object_of

if TYPE_CHECKING:
    from depalma.shipping.set_up_objects import AfterSetup


def private_workers() -> str:
    """Returns a new name, which gives a job or a client workers of its own."""
    return os.urandom(8).hex()


def after_setup(function: Any, *, reuse: bool, is_map: bool = False) -> AfterSetup | None:
    """Returns what to send for a function whose object a worker has to set up; None for any other function.

    Errors: TypeError, those of pickling.
    """
    target, method = object_of(function)
    if not callable(getattr(type(target), "setup", None)):
        return None
    is_mapped = is_map and target is function
    if not _needs_setup(target, method, is_mapped=is_mapped):
        return None
    from depalma.model.data.fingerprints import fingerprint_in
    from depalma.shipping.set_up_objects import AfterSetup, attributes_of

    attributes = sorted(attributes_of(target))
    pickled = functions.dumps(target, reuse=reuse)
    # With `reuse`, a pickle only numbers its futures, so the worker has to compare their values.
    sources = as_packed(pickled).futures if reuse else ()
    # The name becomes part of the call, so with `reuse` it has to be the same in the next run.
    name = (fingerprint_in(pickled) or _digest(pickled)).hex()
    return AfterSetup(function, name, sources, attributes, is_mapped=is_mapped)


def _needs_setup(target: Any, method: object, *, is_mapped: bool) -> bool:
    """Returns whether the `setup` of an object is one that Depalma calls. `is_mapped`: it is the function of a map."""
    import inspect  # It is slow to import, and few calls get here.

    if not is_mapped and (method == target.setup or any(map(_calls_it_itself, type(target).__mro__))):
        return False
    try:
        inspect.signature(target.setup).bind()
    except (TypeError, ValueError):
        return False
    if is_mapped and inspect.iscoroutinefunction(target.setup):
        raise TypeError(f"{type(target).__name__}.setup must not be async: each call has an event loop of its own")
    return not inspect.iscoroutinefunction(target.setup)


def _calls_it_itself(cls: type) -> bool:
    """Returns whether `setup` is a hook that a class of an installed library declares, or another method names it."""
    import inspect

    from depalma.shipping.code_scan import nested_code

    if cls.__module__ not in ("__main__", "__mp_main__") and not installed.may_be_own(cls.__module__):
        return "setup" in vars(cls)
    others: Any = (one.fget if type(one) is property else one for name, one in vars(cls).items() if name != "setup")
    methods = (inspect.unwrap(one) for one in others if type(one) in (FunctionType, classmethod, staticmethod))
    codes = (code for one in methods if isinstance(one, FunctionType) for code in nested_code(one.__code__))
    return any("setup" in code.co_names for code in codes)


def _digest(pickled: bytes) -> bytes:
    """Returns a hash of a pickle's contents. Its bytes also depend on which of its parts were sent before."""
    pieces, buffers = as_packed(pickled).parts or ([pickled], [])
    hashed = hashlib.sha256()
    for piece in pieces:
        hashed.update(piece if isinstance(piece, bytes) else memoryview(piece.blob.data)[piece.begin : piece.end])
    for buffer in buffers:
        hashed.update(buffer.digest.encode() if isinstance(buffer, Blob) else buffer)
    return hashed.digest()
