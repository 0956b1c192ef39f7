"""Takes an exception apart in the worker, and puts it together in the client.

Pickle calls an exception's class with its `args`, which fails or garbles the message if the class has an `__init__` of
its own; it also drops causes, and one attribute that cannot be serialised takes the whole with it. So class, arguments
and attributes are pickled one by one, for each exception of the chain.
"""

from __future__ import annotations

import os
import sys
import types
from collections.abc import Callable, Sequence
from typing import Any

from depalma.errors import RemoteError
from depalma.model.attempts.in_task import JOB_PROJECT
from depalma.shipping import loading

_SEND_PROJECT = 'Pass project=".", or read the data of a package with importlib.resources.'
Dumps = Callable[[object], bytes]
Loads = Callable[[bytes], Any]
#: An argument or attribute: its pickle, if it has one, and the text that stands for it otherwise.
_Part = tuple[bytes | None, str]
#: Causes and contexts are followed until there are so many exceptions.
_CHAIN = 200


def take_apart(error: BaseException, dumps: Dumps) -> dict[str, Any]:
    """Returns an exception, with its causes, contexts and group members, as records of built-in types."""
    found, places, records = [error], {id(error): 0}, []

    def place_of(other: BaseException) -> int:
        if id(other) not in places:
            places[id(other)] = len(found)
            found.append(other)
        return places[id(other)]

    for one in found:
        record = _record(one, dumps)
        for link in ("__cause__", "__context__"):
            if getattr(one, link) is not None and len(found) < _CHAIN:
                record[link] = place_of(getattr(one, link))
        if isinstance(one, BaseExceptionGroup):
            record["members"] = [place_of(member) for member in one.exceptions]
        records.append(record)
    if not any(isinstance(one, ModuleNotFoundError) for one in found):
        return {"exceptions": records}
    return {"exceptions": records, "project": os.environ.get(JOB_PROJECT, "")}


def contents_of(error: BaseException) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Returns the arguments for the built-in base of an exception, and its attributes."""
    reduced: Any = _built_in_base(type(error)).__reduce__(error)
    arguments = (error.message,) if isinstance(error, BaseExceptionGroup) else reduced[1]
    attributes = dict(reduced[2] or {}) if len(reduced) > 2 else {}
    for owner in type(error).__mro__:
        for name, member in vars(owner).items():
            # Slots, and fields such as `errno` and `lineno`. `AttributeError.obj` may be all of the task's data.
            is_field = isinstance(member, types.MemberDescriptorType) and owner is not BaseExceptionGroup
            if is_field and (owner, name) != (AttributeError, "obj") and hasattr(error, name):
                value = getattr(error, name)
                if value is not None or owner.__module__ != "builtins":
                    attributes[name] = value
    attributes.pop("__suppress_context__", None)
    return arguments, attributes


def _record(error: BaseException, dumps: Dumps) -> dict[str, Any]:
    """Returns one exception as a dictionary.

    Its class, arguments and attributes are pickled separately, so that one failure does not lose the rest.
    """
    kind, base = type(error), _built_in_base(type(error))
    arguments, attributes = contents_of(error)
    reduces_itself = (kind.__reduce__, kind.__reduce_ex__) != (base.__reduce__, base.__reduce_ex__)
    return {
        "name": name_of(error),
        "message": message_of(error),
        "notes": [*map(str, attributes.pop("__notes__", ())), *_why_not_sent(error)],
        "suppress_context": error.__suppress_context__,
        "whole": pickle_or_none(error, dumps) if reduces_itself else None,
        "class": pickle_or_none(kind, dumps),
        "arguments": [_part(value, dumps) for value in arguments],
        "attributes": {name: _part(value, dumps) for name, value in attributes.items()},
    }


def _built_in_base(kind: Any) -> Any:
    """Returns the nearest base of an exception class that is one of Python's built-in exceptions."""
    while kind.__module__ != "builtins" or getattr(sys.modules["builtins"], kind.__name__, None) is not kind:
        kind = kind.__base__
    return kind


def _part(value: object, dumps: Dumps) -> _Part:
    """Returns the pickle of an argument or attribute, and the repr that replaces it if it cannot be pickled or
    unpickled.
    """
    return pickle_or_none(value, dumps), "" if type(value) in (str, bytes, int) else _text(repr, value)[:1000]


def pickle_or_none(value: object, dumps: Dumps) -> bytes | None:
    """Returns the pickle of a value, if it has one."""
    try:
        return dumps(value)
    except Exception:
        return None


def name_of(error: BaseException) -> str:
    """Returns the name of an exception's class, as a traceback shows it."""
    kind = type(error)
    return f"{kind.__module__}.{kind.__qualname__}".removeprefix("builtins.").removeprefix("__main__.")


def message_of(error: BaseException) -> str:
    """Returns an exception's message, or a placeholder if its `__str__` fails."""
    return _text(str, error)


def _text(show: Callable[[object], str], value: object) -> str:
    try:
        return show(value)
    except BaseException:
        return f"<{type(value).__qualname__} that cannot be shown>"


def _why_not_sent(error: BaseException) -> list[str]:
    """Returns a note that says why a file has not come with the user's modules, or why one has no `__file__`."""
    if isinstance(error, NameError | AttributeError) and error.name == "__file__" and loading.bundles:
        return ["This task cannot read the directory of the module, which therefore has no __file__. " + _SEND_PROJECT]
    if not isinstance(error, FileNotFoundError) or not isinstance(error.filename, str | os.PathLike):
        return []
    path = os.path.normpath(os.fsdecode(error.filename))
    return [reason for code in loading.bundles if (reason := code.why_missing(path))][:1]


# ---------------------------------------------------------------- in the client


def put_together(records: list[dict[str, Any]], loads: Loads) -> list[BaseException]:
    """Returns the exceptions, the one that was raised first; a RemoteError for each that cannot be rebuilt here."""
    built: dict[int, BaseException] = {}

    def build(place: int) -> BaseException:
        if place not in built:
            built[place] = _rebuilt(records[place], [build(one) for one in records[place].get("members", ())], loads)
        return built[place]

    errors = [build(place) for place in range(len(records))]
    for error, record in zip(errors, records, strict=True):
        for link in ("__cause__", "__context__"):
            if link in record:
                set_field(error, link, errors[record[link]])
        set_field(error, "__suppress_context__", record.get("suppress_context", False))
        for note in record.get("notes", ()):
            add_note(error, note)
    return errors


def _rebuilt(record: dict[str, Any], members: list[BaseException], loads: Loads) -> BaseException:
    """Rebuilds one exception: from its own pickle if that gives the same name and message, or else from its parts, or
    else as a RemoteError.
    """
    whole = _value((record.get("whole"), ""), loads)
    # A subclass may inherit a `__reduce__` that does not fit it.
    if isinstance(whole, BaseException) and (name_of(whole), message_of(whole)) == (record["name"], record["message"]):
        vars(whole).pop("__notes__", None)
        return whole
    problem = record.get("problem", "its class cannot be pickled")
    if record.get("class") is not None:
        try:
            return _from_parts(record, members, loads)
        except Exception as failure:
            if isinstance(whole, BaseException):
                return whole
            problem = f"{type(failure).__name__}: {failure}"
    return stand_in(record["name"], record["message"], problem)


def _from_parts(record: dict[str, Any], members: list[BaseException], loads: Loads) -> BaseException:
    """Rebuilds an exception from its class, arguments and attributes.

    Errors: whatever unpickling the class, or its `__str__`, raises.
    """
    kind = loads(record["class"])
    arguments = [_value(part, loads) for part in record["arguments"]] + ([members] if members else [])
    attributes = {name: _value(part, loads) for name, part in record["attributes"].items()}
    error = from_contents(kind, arguments, attributes)
    if message_of(error) != record["message"]:
        str(error)  # fails if the message needs a part that could not be serialised
        if hasattr(kind, "stored_message"):  # The class is of another Python, and has lost its `__str__`.
            set_field(error, "stored_message", record["message"])
    return error


def from_contents(kind: type, arguments: Sequence[object], attributes: dict[str, Any]) -> BaseException:
    """Returns an exception without calling its class, whose parameters are not known."""
    base = _built_in_base(kind)
    error: BaseException = base.__new__(kind, *arguments)
    base.__init__(error, *arguments)
    for name, value in attributes.items():
        set_field(error, name, value)
    return error


def _value(part: _Part, loads: Loads) -> Any:
    """Unpickles an argument or attribute of an exception, and falls back on its repr."""
    data, text = part
    try:
        return text if data is None else loads(data)
    except Exception:
        return text


def stand_in(name: str, message: str, problem: str) -> RemoteError:
    """Returns the RemoteError that takes the place of an exception that cannot be rebuilt."""
    error = RemoteError(f"{name}: {message}" if message else name)
    error.type_name, error.message = name, message
    error.add_note(f"the remote exception could not be unpickled: {problem}")
    return error


def set_field(error: BaseException, name: str, value: object) -> None:
    """Sets an attribute of an exception, even if its class is a frozen dataclass."""
    BaseException.__setattr__(error, name, value)


def add_note(error: BaseException, note: str) -> None:
    """Adds a note to an exception, even if its class is a frozen dataclass."""
    vars(error).setdefault("__notes__", []).append(note)
