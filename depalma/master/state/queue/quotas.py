"""How much of what is counted (slots, GPUs, memory, resources) the tasks of a user, a group or a tag may have at once,
in the whole cluster. [pure]

What limits are for the number of tasks (`concurrency_limits.py`), quotas are for what they take. The quota of the user
`*` is that of every user without one. What is in use is counted only while there are quotas, and again when
the first one is set.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.queue.concurrency_limits import EVERYBODY, tags_of
from depalma.master.state.queue.resource_requests import GPUS, ResourceRequest, described
from depalma.model import MAX_TASKS
from depalma.model.machines.gpu_fractions import WHOLE
from depalma.model.machines.gpus import CardFilter
from depalma.model.text.amounts import counted

SLOTS = "slots"
_MOST_FILTERS = 1000
#: Whose quota it is: kind (tag, user or group) and name.
Holder = tuple[str, str]
Amounts = dict[str, float]


class Quotas:
    """The quotas that were set, and what is in use under each holder (derived)."""

    __slots__ = ("_hosts", "_largest_parts", "most", "used")

    def __init__(self, hosts: Mapping[str, Host]) -> None:
        self._hosts = hosts
        self._largest_parts: dict[CardFilter, int] = {}
        self.most: dict[Holder, Amounts] = {}  #: the quotas that are set
        self.used: dict[Holder, Amounts] = {}

    def __bool__(self) -> bool:
        return bool(self.most)

    def of(self, holder: Holder) -> Amounts:
        """Returns the quota that holds for a tag, a user or a group; empty if there is none."""
        if holder[0] == "user" and holder not in self.most:
            return self.most.get(("user", EVERYBODY), {})
        return self.most.get(holder, {})

    def at_most(self, request: ResourceRequest) -> ResourceRequest:
        """Returns the most that a task can count against quotas before it has a host.

        A request by GPU memory is sized as a fraction of the smallest card that would do.
        """
        if not request.cards.shares:
            return request
        if request.cards not in self._largest_parts:
            if len(self._largest_parts) >= _MOST_FILTERS:
                self.forget_cards()
            parts = (host.gpu_parts(request, host.offered_gpus) for host in self._hosts.values())
            self._largest_parts[request.cards] = max(parts, default=0)
        return request.sized(self._largest_parts[request.cards])

    def forget_cards(self) -> None:
        """Invalidates the cache of `at_most`. Call it when the cards of any host may have changed."""
        self._largest_parts.clear()

    def room(
        self, holders: Iterable[Holder], request: ResourceRequest, placed: dict[Holder, Amounts] | None = None
    ) -> int:
        """Returns how many more tasks with the request the quotas of these holders allow.

        `placed` is what a planning round has given out, but the state has not counted yet.
        """
        room = MAX_TASKS
        for holder in holders:
            for name, most in self.of(holder).items():
                need = amount(self.at_most(request), name)
                if need:
                    used = self.used.get(holder, {}).get(name, 0)
                    used += placed.get(holder, {}).get(name, 0) if placed else 0
                    room = min(room, max(0, int((in_units(name, most) - used) / need)))
        return room

    def count(self, job: Job, request: ResourceRequest, tasks: int) -> None:
        """Adds `tasks`, which may be negative, with this request to the use of each quota that the job is under."""
        if not self.most:
            return
        for holder in holders_of(job):
            add(self.used, holder, request, tasks)

    def recount(self, jobs: Iterable[Job]) -> None:
        """Counts anew what all jobs have on hosts."""
        self.used = {}
        for job in jobs:
            for request, tasks in job.on_hosts() if job.counted else ():
                self.count(job, request, tasks)


def holders_of(job: Job) -> list[Holder]:
    """Returns the user, the tags and the group whose quotas apply to a job."""
    spec = job.spec
    holders = [("user", spec.user), *(("tag", tag) for tag in tags_of(job))]
    return [*holders, ("group", spec.group)] if spec.group else holders


def amount(request: ResourceRequest, name: str) -> float:
    """Returns how much of the resource `name` a task with the request takes. GPUs are counted in hundredths."""
    return request.slots if name == SLOTS else dict(request.needs).get(name, 0)


def add(used: dict[Holder, Amounts], holder: Holder, request: ResourceRequest, tasks: int) -> None:
    """Adds what `tasks` tasks with the request take to a holder's use, deleting the entries that reach zero."""
    amounts = used.setdefault(holder, {})
    for name, number in ((SLOTS, request.slots), *request.needs):
        amounts[name] = amounts.get(name, 0) + number * tasks
        if not amounts[name]:
            del amounts[name]
    if not amounts:
        del used[holder]


def in_units(name: str, most: float) -> float:
    """Converts a quota to the units in which use is counted: whole hundredths for GPUs, else unchanged."""
    return int(most * WHOLE * (1 + 1e-12)) if name == GPUS else most  # 0.29 * 100 is a little less than 29


def in_words(name: str, number: float) -> str:
    """Returns an amount, as it is counted, for humans."""
    return counted(number, "CPU") if name == SLOTS else described(name, int(number))
