"""Makes the pickles of a job with `reuse` equal in every run of a program, since the leader compares their bytes.

Three things differ between runs otherwise: the random ids of the script's classes, the addresses that stand for their
special attributes (`versions.py`), and the numbers of futures.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from contextvars import ContextVar

from depalma.shipping import script, script_classes

#: While such a pickle is written: the keys of its futures, which count down from -1 in each call. Otherwise None.
future_keys: ContextVar[dict[object, int] | None] = ContextVar("future_keys", default=None)
_definitions: Counter[str] = Counter()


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
