"""Fair shares: how much each user has used. [pure]

Usage is slots times seconds, and halves every `half_life_s`. It grows while tasks are on hosts, not only when they end,
so that long tasks count from the beginning. Users are compared by usage divided by weight: the smallest comes first.

Usage is kept in units that grow with time (twice as large a half-life later) instead of being made smaller again and
again: so the order of users changes only when one has used something. All arithmetic is that of IEEE 754 doubles,
exactly defined, because every master must get the same bits: the growth is linear between two halvings.
"""

from __future__ import annotations

from math import floor, ldexp

from msgspec import Struct

#: Half-lives after which the units begin anew, long before numbers could get too large.
_REBASE = 400
HALF_LIFE_S = 86_400.0
DEFAULT_WEIGHT = 1.0
#: Usage of so many slot seconds is not remembered when the last job of a user is forgotten.
NOTHING_S = 1.0


class UserUsage:
    """What one user has used, and has on hosts now. `units` is the usage, in units of the shares' beginning."""

    __slots__ = ("accrued_at", "name", "number", "slots", "tasks", "units", "weight")

    def __init__(self, name: str, number: int) -> None:
        self.name = name
        self.number = number  #: users in the order in which they came: decides between equals
        self.weight = DEFAULT_WEIGHT
        self.units = 0.0
        self.accrued_at = 0.0  #: the time up to which its running tasks are included in `units`
        self.slots: float = 0
        self.tasks = 0

    @property
    def key(self) -> float:
        """Returns usage divided by weight, as of the last accrual. The user with the smallest key comes first."""
        return self.units / self.weight


class UserUsageRecord(Struct, array_like=True, gc=False):
    """A user in a snapshot."""

    name: str
    weight: float
    usage: float
    accrued_at: float


class FairShares:
    """The usage of all users, by name."""

    def __init__(self) -> None:
        self.half_life_s = HALF_LIFE_S
        self.base_at = 0.0  #: when a unit of usage was a slot second
        self.by_user: dict[str, UserUsage] = {}
        self.next_number = 1
        self.rebased = False  #: all keys have changed, so `ReadyJobs` must sort its users anew

    def usage(self, name: str) -> UserUsage:
        """Returns the usage record of a user, adding an empty one if there is none yet."""
        usage = self.by_user.get(name)
        if usage is None:
            usage = self.by_user[name] = UserUsage(name, self.next_number)
            self.next_number += 1
        return usage

    def forget(self, name: str) -> None:
        """Removes the record of the newest user, which was made only for a trial, and frees its number."""
        usage = self.by_user.pop(name, None)
        if usage is not None:
            self.next_number = usage.number

    def trim(self, name: str, at: float) -> None:
        """Drops the record of a user with no running task, the default weight and negligible usage."""
        usage = self.by_user.get(name)
        if usage is None or usage.tasks or usage.weight != DEFAULT_WEIGHT:
            return
        if self.usage_at(usage, at) < NOTHING_S:
            del self.by_user[name]

    def factor(self, at: float) -> float:
        """Returns how many units of usage a slot second at time `at` is worth.

        The factor doubles each half-life, which makes older usage count less without updating any record. It grows
        linearly in between, since `pow` does not give the same bits on all machines.
        """
        halves = (at - self.base_at) / self.half_life_s
        whole = floor(halves)
        return ldexp(1.0 + (halves - whole), max(-1000, min(1000, whole)))

    def accrue(self, usage: UserUsage, at: float) -> None:
        """Adds what the user's running tasks have used since the last accrual. A clock that went back adds nothing."""
        passed_s = at - usage.accrued_at
        if usage.slots and passed_s > 0:
            if (at - self.base_at) > _REBASE * self.half_life_s:
                self.rebase(at)
            usage.units += usage.slots * passed_s * self.factor(at)
        usage.accrued_at = max(usage.accrued_at, at)

    def key_at(self, usage: UserUsage, at: float) -> float:
        """Returns the user's key with what their tasks have used until `at`."""
        passed_s = at - usage.accrued_at
        if not usage.slots or passed_s <= 0:
            return usage.key
        return (usage.units + usage.slots * passed_s * self.factor(at)) / usage.weight

    def usage_at(self, usage: UserUsage, at: float) -> float:
        """Returns the usage in slot seconds, what is longer ago counting less."""
        return self.key_at(usage, at) * usage.weight / self.factor(at)

    def rebase(self, at: float, half_life_s: float | None = None) -> None:
        """Rescales all usage so that a slot second at `at` is one unit again, which keeps the numbers from overflowing.

        The base never moves back: after a clock that was ahead is corrected, that would inflate all usage.
        """
        at = max(at, self.base_at)
        factor = self.factor(at)
        for usage in self.by_user.values():
            usage.units /= factor
        self.base_at = at
        self.half_life_s = half_life_s or self.half_life_s
        self.rebased = True

    def records(self) -> list[UserUsageRecord]:
        """Returns the users as they are stored."""
        return [UserUsageRecord(each.name, each.weight, each.units, each.accrued_at) for each in self.by_user.values()]

    def restore(self, records: list[UserUsageRecord]) -> None:
        """Loads the users' usage from a snapshot. Their running tasks are counted later, with the jobs."""
        for record in records:
            usage = self.usage(record.name)
            usage.weight, usage.units, usage.accrued_at = record.weight, record.usage, record.accrued_at
