"""Gives the script's classes and the futures of a call names that repeat in every run of a program, for `reuse`.

Otherwise a class has a random id, and a future a running number. Both are part of a call's fingerprint.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from contextvars import ContextVar
from types import FunctionType

from depalma.shipping import script, script_classes, standard_objects

#: While a pickle for `reuse` is written: the keys of its futures, which count down from -1 in each call.
future_keys: ContextVar[dict[object, int] | None] = ContextVar("future_keys", default=None)
_definitions: Counter[str] = Counter()
#: Python adds these to a class when they are first needed, or, for a dataclass, may write an address into them.
_UNSTEADY = frozenset({"__doc__", "__slotnames__", "__annotations__", "__annotations_cache__", "__annotate_func__"})


class NamesItsFile(ValueError):
    """A function of the script uses `__file__`, which leads to files that no task is given."""

    def __init__(self, function: FunctionType) -> None:
        super().__init__(
            f"{function.__qualname__} uses __file__, which is a path on this machine, so reuse would not notice a "
            "change of the files there. Send them with inputs= or project=, and open them by relative paths"
        )


def give_id(cls: type) -> None:
    """Gives a class that goes by value the id that it had in the last run, unless it has one.

    A result that is reused then has instances of this class, and not of a copy. A class that is defined again, or with
    other members, is another one for a worker. The classes at the top of a script get such an id without `reuse` too,
    since a later call may have it. Those that tasks make do not: two workers would give different classes one id.
    """
    if future_keys.get() is None:
        is_due = cls.__module__ == "__main__" and "<locals>" not in cls.__qualname__ and not script.is_in_worker()
    else:
        is_due = cls.__module__ != "builtins" and not standard_objects.is_importable(cls)
    if not is_due or script_classes.is_tracked(cls):
        return
    members = [(name, _shape_of(value)) for name, value in vars(cls).items() if name not in _UNSTEADY]
    shape = ascii((script.file_name(), cls.__qualname__, [base.__qualname__ for base in cls.__mro__], members))
    while not script_classes.is_tracked(cls):
        _definitions[shape] += 1
        class_id = hashlib.sha256(f"{shape} {_definitions[shape]}".encode()).hexdigest()[:32]
        if script_classes.tracked(class_id) is None:
            script_classes.track(class_id, cls)


def _shape_of(member: object) -> object:
    """Returns what tells a member from that of an edited class, as far as that is cheap and equal in every run."""
    if type(member) is FunctionType:
        code = member.__code__
        return code.co_code, code.co_names, code.co_varnames, [*map(_shape_of, code.co_consts)]
    return member if type(member) in (str, int, float, bool) else None
