"""An index of which hosts fit which requests, as bits, so that a round does not compare each job class with each host.
[pure]

The dispatcher asks in every round which hosts fit each waiting request. With 100 label requirements and 1,000 hosts,
comparing each host with each request takes 128 ms a round, and the answers rarely change. So they are cached as bit
masks, with which the same round takes 0.35 ms.

Each host has a bit. A `ResourceRequest` is split into single requirements (a group, one rule of labels, the code index,
…), and for each of these it is known which hosts meet it; a thousand different requests share most of them. When a host
changes, only its own bit is computed again, for the requirements in use. `may_start` decides everything.

Derived, and made when it is first used. Not replicated: replicas may have looked at different times.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf
from typing import Any

from depalma.master.state.hosts import Host
from depalma.master.state.queue.eligibility import may_start, no_host_has_python
from depalma.master.state.queue.resource_requests import ResourceRequest

#: Changes that are remembered; a requirement that was not used for longer is compared with all hosts.
_KEEP = 4_096
#: The most requirements that are cached.
_MOST_REQUIREMENTS = 20_000
_ANYTHING = ResourceRequest("", "", 0, 0)


class Requirement:
    """One thing that requests ask for, and the hosts that meet it and take work."""

    __slots__ = ("bits", "request", "seen")

    def __init__(self, request: ResourceRequest) -> None:
        self.request = request
        self.bits = 0
        self.seen = -1  #: the index's `version` for which `bits` hold; -1 = never computed


class HostIndex:
    """The bits of the hosts, and the requirements that were asked for."""

    def __init__(self) -> None:
        self.version = 0  #: changes of hosts that were noted
        self.numbers: dict[str, int] = {}  #: the bit of each host
        self._names: list[str] = []  #: by bit; empty = nobody has it
        self._free: list[int] = []
        self._log: list[int] = []  #: the bit numbers of changed hosts, in the order of the changes
        self._first = 0  #: the number of the first change in the log
        self._requirements: dict[ResourceRequest, Requirement] = {}
        self._begun = False

    def begin(self, hosts: Mapping[str, Host]) -> None:
        """Indexes all hosts on the first call, and does nothing later. Call it before any query."""
        if not self._begun:
            self._begun = True
            self.note(hosts, hosts)

    def note(self, names: Iterable[str], hosts: Mapping[str, Host]) -> None:
        """Logs that these hosts were changed, added or removed, so that their bits are recomputed on the next query."""
        if not self._begun:
            return
        for name in names:
            if name in hosts:
                hosts[name].stamp = object()
            number = self.numbers.get(name)
            if number is None:
                if name not in hosts:
                    continue
                number = self._number(name)
            elif name not in hosts:
                del self.numbers[name]
                self._names[number] = ""
                self._free.append(number)
            self._log.append(number)
            self.version += 1
        if len(self._log) > 2 * _KEEP:
            del self._log[:-_KEEP]
            self._first = self.version - _KEEP

    def _number(self, name: str) -> int:
        """Gives a new host a bit number, reusing that of a removed host if there is one."""
        if self._free:
            number = self._free.pop()
            self._names[number] = name
        else:
            number = len(self._names)
            self._names.append(name)
        self.numbers[name] = number
        return number

    def host(self, number: int, hosts: Mapping[str, Host]) -> Host:
        """Returns the host of a bit. Errors: KeyError when nobody has it."""
        return hosts[self._names[number]]

    def stamps(self, hosts: Mapping[str, Host]) -> list[object]:
        """Returns each host's change marker (`Host.stamp`) by bit number; None where no host has the bit."""
        return [hosts[name].stamp if name else None for name in self._names]

    def requirements(self, request: ResourceRequest) -> tuple[Requirement, ...]:
        """Splits a request into its cached single requirements.

        Every field that `misfit` reads must be here, except for slots, which the leader checks.
        """
        asked = [_ANYTHING]
        if request.on_host:
            asked.append(_ANYTHING._replace(on_host=request.on_host))
        if request.sharing_hosts:
            asked.append(_ANYTHING._replace(sharing_hosts=request.sharing_hosts))
        if request.group:
            asked.append(_ANYTHING._replace(group=request.group))
        if request.is_personal:
            asked.append(_ANYTHING._replace(is_personal=True))
        if request.needs_landlock:
            asked.append(_ANYTHING._replace(needs_landlock=True))
        if request.code_index:
            asked.append(_ANYTHING._replace(code_index=request.code_index))
        if request.environment:
            asked.append(_ANYTHING._replace(environment=request.environment))
        if request.needs:
            asked.append(_ANYTHING._replace(needs=request.needs, cards=request.cards))
        asked += [_ANYTHING._replace(labels=(text,)) for text in request.labels]
        if request.python:
            asked.append(_ANYTHING._replace(python=request.python))
        if len(self._requirements) > _MOST_REQUIREMENTS:
            self._requirements.clear()
        return tuple(
            self._requirements.get(each) or self._requirements.setdefault(each, Requirement(each)) for each in asked
        )

    def anything(self, hosts: Mapping[str, Host]) -> int:
        """Returns the bits of the hosts that take work."""
        return self._bits(
            self._requirements.get(_ANYTHING) or self._requirements.setdefault(_ANYTHING, Requirement(_ANYTHING)), hosts
        )

    def of(self, job_class: Any, hosts: Mapping[str, Host]) -> int:
        """Returns the bit mask of the hosts that fit a job class, or one alternative of it, without regard to slots.

        The mask is cached on `job_class` until a host changes. A class fits the hosts of any of its alternatives.
        """
        if job_class.fitting_version != self.version:
            if job_class.alternatives:
                job_class.fitting = 0
                for alternative in job_class.alternatives:
                    job_class.fitting |= self.of(alternative, hosts)
                job_class.fitting_version = self.version
                return int(job_class.fitting)
            requirements = job_class.requirements
            if requirements is None:
                requirements = job_class.requirements = self.requirements(job_class.request)
            bits, whole = -1, getattr(job_class, "whole", job_class.request)
            for requirement in requirements:
                fewer = bits & self._bits(requirement, hosts)
                # If no host has the job's Python, its tasks go to other hosts, which fail them with a clear message.
                if fewer != bits and requirement.request.python and no_host_has_python(whole, hosts.values()):
                    continue
                bits = fewer
                if not bits:
                    break
            job_class.fitting = bits
            job_class.fitting_version = self.version
        return int(job_class.fitting)

    def _bits(self, requirement: Requirement, hosts: Mapping[str, Host]) -> int:
        """Returns the bit mask of the hosts that meet a requirement, rechecking only those that have changed since.

        All hosts are rechecked if the log of changes does not reach back that far.
        """
        if requirement.seen == self.version:
            return requirement.bits
        if requirement.seen < self._first:
            requirement.bits, numbers = 0, list(self.numbers.values())
        else:
            numbers = list(dict.fromkeys(self._log[requirement.seen - self._first :]))
        requirement.seen = self.version
        request, names, bits = requirement.request, self._names, requirement.bits
        for number in numbers:
            host = hosts.get(names[number])
            bit = 1 << number
            if host is not None and may_start(request, host, inf):
                bits |= bit
            elif bits & bit:
                bits ^= bit
        requirement.bits = bits
        return bits
