"""Which fault strikes whom, when and for how long: all of it follows from the seed. [pure]"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random

SLEEPS = ("sleeps", "sleeps and wakes elsewhere")
OF_HOSTS = (
    *SLEEPS, "loses power", "roams", "unplugged", "deaf", "not heard", "loses packets", "slow link", "agent killed",
    "agent restarted", "agent frozen", "monitor killed", "monitor frozen", "watchdog killed",
    "agent and monitor killed", "agent and monitor frozen",
)  # fmt: skip
OF_ROOMS = ("loses power", "unplugged")
OF_MASTERS = (
    "leader killed", "leader frozen", "leader unplugged", "leader restarted", "follower killed", "all masters killed",
)  # fmt: skip
#: faults of hosts that begin in the time of one lease
RATE = 15
#: one in so many strikes a room, which is a tenth of the lab
ROOM_EVERY = 100


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault; without hosts it strikes masters. Times count from the start of the work."""

    kind: str
    hosts: tuple[str, ...]
    begins_s: float
    ends_s: float


def plan(random: Random, hosts: Sequence[str], seconds: float, lease_s: float) -> list[Fault]:
    """Returns faults that end within `seconds`: one at a time for each host, and for the masters."""
    faults = [*_of_hosts(random, hosts, seconds, lease_s), *_of_masters(random, seconds, lease_s)]
    return sorted(faults, key=lambda fault: fault.begins_s)


def _of_hosts(random: Random, hosts: Sequence[str], seconds: float, lease_s: float) -> Iterator[Fault]:
    kinds = _dealt(random, OF_HOSTS)
    free_at_s = dict.fromkeys(hosts, 0.0)
    now_s = 0.0
    while (now_s := now_s + random.expovariate(RATE / lease_s)) < seconds:
        free = [host for host in hosts if free_at_s[host] < now_s]
        if 2 * len(free) <= len(hosts):
            continue
        is_room = random.randrange(ROOM_EVERY) == 0
        struck = tuple(random.sample(free, max(1, len(hosts) // 10) if is_room else 1))
        # Too short to be noticed, close to the end of the lease, or long enough for the tasks to move.
        leases = random.uniform(*random.choice(((0.02, 0.6), (0.8, 1.4), (1.4, 3.0))))
        ends_s = min(seconds, now_s + leases * lease_s)
        free_at_s.update(dict.fromkeys(struck, ends_s))
        yield Fault(random.choice(OF_ROOMS) if is_room else next(kinds), struck, now_s, ends_s)


def _of_masters(random: Random, seconds: float, lease_s: float) -> Iterator[Fault]:
    kinds = _dealt(random, OF_MASTERS)
    now_s = random.uniform(0.5, 1.5) * lease_s
    while now_s < seconds:
        kind = next(kinds)
        leases = 0.01 if kind == "all masters killed" else random.uniform(0.1, 1.5)
        ends_s = min(seconds, now_s + leases * lease_s)
        yield Fault(kind, (), now_s, ends_s)
        now_s = ends_s + random.uniform(1.5, 4.5) * lease_s


def _dealt(random: Random, kinds: Sequence[str]) -> Iterator[str]:
    """Yields every kind once before any comes again, so that short runs have many."""
    while True:
        yield from random.sample(kinds, len(kinds))
