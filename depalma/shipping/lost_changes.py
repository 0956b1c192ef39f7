"""In a worker with an initializer: notices that a call's change in place, as by `rows.append(…)`, is lost.

Many calls bring new copies of the globals and classes that they use. Python does not report changes in place, so a copy
gets a fingerprint when it arrives, and another when it is replaced.

The changed copy cannot be put back. The call's defaults, classes and other globals may refer to the new copy, and
functions within the old one have the globals of an earlier call. Programs that need no state would then go wrong.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from depalma.shipping.sent_fingerprints import Fingerprint

#: Comparing large data at every call would be slow. Above the first size, only the first copy of a value is checked.
#: Above the second, none is.
_SMALL_BYTES, _MOST_BYTES = 16 << 10, 256 << 20
_IMMUTABLE = (str, bytes, int, float, bool, type(None))
#: The endings of names whose values Python itself changes. A flag notes there each combination of its members.
_OF_PYTHON = ("__", "._value2member_map_")


class LostChanges:
    """Follows named values from one copy to the next."""

    def __init__(self) -> None:
        self._copies: dict[str, tuple[object, Fingerprint]] = {}  #: the latest ones, and how they were sent
        self._not_followed: set[str] = set()

    def note(self, values: Mapping[str, object]) -> list[str]:
        """Notes the values of a call that begins. Returns the names whose former copies were changed, each once."""
        from depalma.shipping.sent_fingerprints import fingerprint  # Many programs do without importing cloudpickle.

        lost = []
        for name, value in values.items():
            former, as_sent = self._copies.get(name, (None, None))
            if value is former or name in self._not_followed or name.endswith(_OF_PYTHON) or not has_state(value):
                continue
            self.forget([name])
            if as_sent is not None and fingerprint(former, as_sent.size_bytes) != as_sent:
                lost.append(name)
                self._not_followed.add(name)
            elif new := fingerprint(value, _MOST_BYTES if as_sent is None else _SMALL_BYTES):
                self._copies[name] = value, new
            else:
                self._not_followed.add(name)
        return lost

    def forget(self, names: Iterable[str]) -> None:
        """Releases the copies with these names."""
        for name in names:
            self._copies.pop(name, None)

    def forget_all(self) -> None:
        """Releases all copies, when the worker exits."""
        self._copies.clear()


def has_state(value: object) -> bool:
    """Returns whether a value can be changed in place. The attributes of classes are followed by their own names."""
    if type(value) is FunctionType:
        return bool(value.__defaults__ or value.__kwdefaults__ or value.__closure__ or vars(value))
    return type(value) not in _IMMUTABLE and not issubclass(type(value), ModuleType | type)
