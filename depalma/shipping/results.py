"""The bytes of a task's result: a plain pickle, and behind its end, where `pickle.loads` does not look, a trailer.

    pickle | details (a pickle of built-in types) | length of the details (u64) | MAGIC

The details have the worker's Python, and for an exception its parts (exception_parts.py). Values of built-in types
have no trailer.
"""

from __future__ import annotations

import pickle
import sys
from typing import Any

from depalma.shipping import script

MAGIC = b"\0DPR1"
PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
_END_BYTES = 8 + len(MAGIC)


def dump_value(value: object, limit_bytes: int) -> bytes:
    """Returns the bytes of what a function returned. Errors: RuntimeError that says what is wrong with it."""
    try:
        data = dumps(value)
    except Exception as error:
        from depalma.shipping.unpicklable import culprit

        raise RuntimeError(
            f"the result, of type {type(value).__qualname__}, cannot be pickled: {error}; "
            f"{culprit('result', value, dumps)}: return plain data in its place"
        ) from None
    if pickle.STACK_GLOBAL in data:
        data = _with_details(data, {})
    if len(data) > limit_bytes:
        raise RuntimeError(
            f"the result has {len(data)} bytes pickled; allowed: {limit_bytes} (the setting max_blob_bytes). "
            f"Return this {type(value).__qualname__} in parts from several tasks, or write it to shared storage"
        )
    return data


def dump_error(error: BaseException, limit_bytes: int) -> bytes:
    """Returns the bytes of what a function raised; of one that is too large, its name and the start of its message."""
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
    try:
        by_name = pickle.dumps(value, 5)
    except Exception:
        by_name = None
    if by_name is not None and (script.current() is None or b"__main__" not in by_name):
        return by_name
    from depalma.shipping import by_value

    # Classes of the script go by value, so that another program can read the result too.
    try:
        return by_value.dumps(value)
    except Exception:
        if by_name is None:
            raise
        return by_name  # the task has put something like a connection into the class or the globals of its methods


def details_of(data: bytes) -> dict[str, Any]:
    """Returns what the trailer says; nothing if there is none."""
    if not data.endswith(MAGIC):
        return {}
    length = int.from_bytes(data[-_END_BYTES : -len(MAGIC)], "little")
    return dict(pickle.loads(data[-_END_BYTES - length : -_END_BYTES]))


def loads(data: bytes, python: str) -> Any:
    """Returns the value of a pickle that this version of Python made. Errors: whatever unpickling raises."""
    # This is how cloudpickle names code. That of another version may crash the interpreter.
    if python != PYTHON and b"\x8c\x08CodeType" in data and b"cloudpickle" in data:
        raise pickle.UnpicklingError(f"it contains bytecode of Python {python}")
    return pickle.loads(data)


def _with_details(data: bytes, details: dict[str, Any]) -> bytes:
    packed = pickle.dumps({"python": PYTHON, **details}, 5)
    return b"".join((data, packed, len(packed).to_bytes(8, "little"), MAGIC))
