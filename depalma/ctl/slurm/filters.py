"""The options by which `squeue`, `sacct` and `scancel` choose jobs. [pure]"""

from __future__ import annotations

import glob
from collections.abc import Mapping

#: Each has the name of the field that it compares.
FILTERS = ("name", "user", "partition", "account", "qos")
#: The pattern for so much of a name stays within the 500 characters that the masters take.
_SIGNS_IN_PATTERN = 80


class Filters:
    """The values that a job's fields may have.

    `user` is who `--me` means. `exact_names` replace the option `--name`, and their capitals matter, as for `scancel`.
    """

    def __init__(self, options: Mapping[str, str], user: str, exact_names: list[str] | None = None) -> None:
        self._wanted: dict[str, set[str]] = {}
        for option, text in options.items():  # Of --me, --user and --allusers, the last counts.
            if option == "me":
                self._wanted["user"] = {user}
            elif option == "allusers":
                self._wanted.pop("user", None)
            elif option in FILTERS:
                # A comma may be part of a name. `-A "$UNSET"` must not choose the jobs that have no account.
                self._wanted[option] = {text, *text.split(",")} - {""}
        self._in_any_case = {"account", "qos"}
        if exact_names is None:
            self._in_any_case.add("name")
        else:
            self._wanted["name"] = set(exact_names) - {""}

    def query(self) -> dict[str, str]:
        """Returns the conditions that the masters can apply, so that they send fewer jobs."""
        found = {}
        for field in ("name", "user"):
            if len(self._wanted.get(field, ())) == 1:
                (value,) = self._wanted[field]
                found[field] = _pattern_for_any_case(value) if field in self._in_any_case else value
        return found

    def accept(self, fields: Mapping[str, str]) -> bool:
        """Returns whether a job with these fields passes all filters."""
        return all(self._has(field, fields[field]) for field in self._wanted)

    def _has(self, field: str, value: str) -> bool:
        values = value.split(",") if field in ("partition", "qos") else [value]  # A job may ask for several.
        spelling = str.lower if field in self._in_any_case else str
        return not set(map(spelling, values)).isdisjoint(map(spelling, self._wanted[field]))


def _pattern_for_any_case(name: str) -> str:
    """Returns the pattern by which the masters find a name however it is capitalised: `[aA]1` for `a1`."""
    start = name[:_SIGNS_IN_PATTERN]
    pattern = "".join(f"[{sign}{sign.swapcase()}]" if sign.isalpha() else glob.escape(sign) for sign in start)
    return pattern if start == name else f"{pattern}*"
