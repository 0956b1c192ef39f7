"""Frees what calls, an initializer or `setup` have left in a worker, so that its files are flushed and closed.

Python does that for modules when it exits, but the globals of the caller's script belong to no module. They are left to
the garbage collector, which may close a file before its buffer. So the files are held here while it runs. When they
are released, reference counting closes each from its outermost layer on.
"""

from __future__ import annotations

import gc
from contextlib import suppress
from io import BufferedRandom, BufferedWriter, FileIO, IOBase, TextIOWrapper
from os import PathLike
from types import BuiltinFunctionType, FunctionType, ModuleType

from depalma.shipping import loaded_functions, preparation, script, script_classes

#: What all files inherit from. A check against `IOBase` itself, an abstract class, is too slow for a large heap.
_FILE_TYPES = IOBase.__bases__
_DEFINITIONS_AND_CONSTANTS = (ModuleType, FunctionType, BuiltinFunctionType, type, str, int, float, PathLike)


def drop_kept_state() -> None:
    """Frees the loaded functions and the script's globals and classes, without losing what they have written."""
    files = _all_files()
    loaded_functions.forget()
    preparation.set_up = None
    script_classes.latest.clear()
    gc.collect()
    for namespace in script.namespaces():  # What a `__del__` may well use goes last.
        for name in reversed(list(namespace)):
            if name != "__builtins__" and not issubclass(type(namespace.get(name)), _DEFINITIONS_AND_CONSTANTS):
                namespace.pop(name, None)
    gc.collect()
    for namespace in script.namespaces():
        namespace.clear()
    gc.collect()
    _release(files)


def drop_set_up_object() -> None:
    """Frees the object whose `setup` has run, without losing what it has written."""
    files = _all_files()
    preparation.set_up = None
    gc.collect()
    _release(files)


def _all_files() -> list[IOBase]:
    # `isinstance` would wake lazy proxies, by asking for their `__class__`.
    return [each for each in gc.get_objects() if issubclass(type(each), _FILE_TYPES)]


def _release(files: list[IOBase]) -> None:
    """Removes the wrappers from the list, which closes those that nothing else holds, and flushes the plain files."""
    # A wrapper may itself be in a cycle, and then has to be collected while the file below it is still held.
    files[:] = filter(_is_plain, files)
    gc.collect()
    for file in files:  # A library may keep its owner alive, as `logging` does with a handler.
        with suppress(OSError, ValueError):  # It is closed, or fails as it would at the exit of any program.
            if file.seekable():  # A pipe could block.
                file.flush()


def _is_plain(file: object) -> bool:
    """Returns whether a file is of a kind that `open` returns for writing."""
    try:
        if type(file) is TextIOWrapper:
            return _is_plain(file.buffer)
        return (type(file) is BufferedWriter or type(file) is BufferedRandom) and type(file.raw) is FileIO
    except ValueError:  # It has been detached.
        return False
