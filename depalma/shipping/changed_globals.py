"""In a worker with an initializer: keeps the globals that calls change in place, as by `rows.append(…)`.

Many calls bring new copies of the globals that they use. A new copy gives way to the former one if a call has changed
that one, and the caller has not changed its own. Python does not report changes in place, so fingerprints tell both.

An unchanged copy is not kept, since the call's defaults and arguments may refer to the new one.
"""

from __future__ import annotations

from collections.abc import Iterable
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from depalma.shipping.sent_fingerprints import Fingerprint

#: Comparing large data at every call would be slow. Above the first size, a global is followed only until one of its
#: copies has stayed unchanged. Above the second, it is not followed at all.
_SMALL_BYTES, _MOST_BYTES = 64 << 10, 256 << 20
_DEFINITIONS = (ModuleType, FunctionType, type)
_IMMUTABLE = (str, bytes, int, float, bool, type(None))


class _Copy:
    """The copy of a global that the last call has used."""

    def __init__(self, value: object, as_sent: Fingerprint) -> None:
        self.value = value
        self.as_sent = as_sent
        self.was_changed = False

    def has_changed(self) -> bool:
        """Returns whether a call has changed it. That is final, as the change may have handed it to a finalizer."""
        self.was_changed = self.was_changed or _fingerprint(self.value, self.as_sent.size_bytes) != self.as_sent
        return self.was_changed


class ChangedGlobals:
    """Follows the globals of calls from one copy to the next."""

    def __init__(self) -> None:
        self._copies: dict[str, _Copy] = {}
        self._not_followed = {"__builtins__", "__warningregistry__"}

    def restore(self, namespace: dict[str, Any], names: Iterable[str]) -> list[str]:
        """Puts the copies that earlier calls have changed into the namespace of the next call.

        Returns the names whose changes are lost, because the call has brought another value.
        """
        lost = []
        for name in set(names) - self._not_followed:
            value, former = namespace.get(name), self._copies.get(name)
            is_new_data = _is_mutable_data(value) and (former is None or former.value is not value)
            if not is_new_data:
                continue
            as_sent = _fingerprint(value, _MOST_BYTES)
            if former is not None and former.has_changed():
                if as_sent == former.as_sent:
                    namespace[name] = former.value
                    continue
                lost.append(name)
            is_only_read = former is not None and not former.was_changed
            if as_sent is None or (is_only_read and as_sent.size_bytes > _SMALL_BYTES):
                self._not_followed.add(name)
                self._copies.pop(name, None)
            else:
                self._copies[name] = _Copy(value, as_sent)
        return lost

    def forget(self, names: Iterable[str]) -> None:
        """Releases the copies of globals that were assigned or deleted."""
        for name in names:
            self._copies.pop(name, None)

    def forget_all(self) -> None:
        """Releases all copies, when the worker exits."""
        self._copies.clear()


def _is_mutable_data(value: object) -> bool:
    return type(value) not in _IMMUTABLE and not issubclass(type(value), _DEFINITIONS)


def _fingerprint(value: object, most_bytes: int) -> Fingerprint | None:
    from depalma.shipping.sent_fingerprints import fingerprint  # Many programs do without the import of cloudpickle.

    return fingerprint(value, most_bytes)
