"""Makes the pickles of a job with `reuse` equal in every run of a program, since the leader compares their bytes.

Four things differ between runs otherwise: the random ids of the script's classes, the addresses that stand for their
special attributes (`versions.py`), the numbers of futures, and the order of the sets in code.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from contextvars import ContextVar
from types import FunctionType

from depalma.shipping import script, script_classes
from depalma.shipping.rebuilding import Applied

#: While such a pickle is written: the keys of its futures, which count down from -1 in each call. Otherwise None.
future_keys: ContextVar[dict[object, int] | None] = ContextVar("future_keys", default=None)
_definitions: Counter[str] = Counter()


class NamesItsFile(ValueError):
    """A function of the script uses `__file__`, which leads to files that no task is given."""

    def __init__(self, function: FunctionType) -> None:
        super().__init__(
            f"{function.__qualname__} uses __file__, which is a path on this machine, so reuse would not notice a "
            "change of the files there. Send them with inputs= or project=, and open them by relative paths"
        )


def with_sorted_sets(constants: tuple[object, ...]) -> tuple[object, ...]:
    """Returns what to pickle for the constants of a code object. The order of a set depends on the hash seed."""
    return tuple(Applied(frozenset, sorted(one, key=ascii)) if type(one) is frozenset else one for one in constants)


def give_id(cls: type) -> None:
    """Gives a class of the script the id that it had in the last run, unless it has one.

    A result that is reused then has instances of this class, and not of a copy. A class that is defined again, or with
    other members, is another one for a worker.
    """
    if cls.__module__ != "__main__" or script_classes.is_tracked(cls):
        return
    members = [name for name in vars(cls) if not name.startswith("__")]
    shape = ascii((script.file_name(), cls.__qualname__, [base.__qualname__ for base in cls.__mro__], members))
    while not script_classes.is_tracked(cls):
        _definitions[shape] += 1
        class_id = hashlib.sha256(f"{shape} {_definitions[shape]}".encode()).hexdigest()[:32]
        if script_classes.tracked(class_id) is None:
            script_classes.track(class_id, cls)
