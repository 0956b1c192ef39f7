"""`--halt`: when a map gives up."""

from __future__ import annotations

import re
from math import ceil
from typing import NamedTuple

_SHORT = {"0": "never", "1": "soon,fail=1", "2": "now,fail=1", "-1": "soon,success=1", "-2": "now,success=1"}
#: Higher exit codes of GNU parallel do not count failures.
_MOST_COUNTED = 101


class Halt(NamedTuple):
    """A condition such as `now,fail=1`."""

    now: bool  #: running tasks are killed, not waited for
    counts: str  #: fail, success or done
    limit: float
    in_percent: bool

    def exit_code(self, *, failed: int, succeeded: int, total: int, last_code: int) -> int | None:
        """Returns the exit code of `map` if the `--halt` condition is met, else None.

        As in GNU parallel, the code is 0 for a condition on successes, and the percentage of failed tasks for a limit
        in percent. Otherwise it is the last task's code for a limit of 1, and else the number of failed tasks.
        """
        counted = {"fail": failed, "success": succeeded, "done": failed + succeeded}[self.counts]
        if counted < (self.limit * total / 100 if self.in_percent else self.limit):
            return None
        if self.counts == "success":
            return 0
        if self.in_percent:
            return ceil(100 * failed / total)
        return last_code if self.limit == 1 else min(failed, _MOST_COUNTED)


def parse_halt(text: str) -> Halt | None:
    """Returns the condition, None for `never`. Errors: ValueError."""
    words = _SHORT.get(text, f"soon,fail={text}" if re.fullmatch("[0-9]+%", text) else text)
    if words == "never":
        return None
    match = re.fullmatch(r"(now|soon),(fail|success|done)=([0-9]+(?:\.[0-9]+(?=%))?)(%?)", words)
    if not match or not float(match[3]):
        raise ValueError(
            f"{text!r} given; allowed: never, or like now,fail=1, soon,fail=20%, now,success=1, soon,done=9"
        )
    return Halt(match[1] == "now", match[2], float(match[3]), bool(match[4]))
