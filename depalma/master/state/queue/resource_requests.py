"""What a task asks of its host: resources, labels, group, code. [pure]"""

from __future__ import annotations

from collections.abc import Iterable
from math import frexp, ldexp
from typing import NamedTuple

from depalma.master.state.kept_workers import pool_of
from depalma.model import JobSpec, slots_of
from depalma.model.jobs import fixed_gpus, spec_as, wants_gpus
from depalma.model.machines.gpu_fractions import WHOLE, gpus_of, in_words, parts_of
from depalma.model.machines.gpus import ANY_CARD, CardFilter
from depalma.model.software.driver_requirements import driver_requirements
from depalma.model.text.amounts import counted, size_text

#: Names of what is counted on every host; other names are of resources that the cluster file or `host set` gives it.
MEMORY = "memory_bytes"
GPUS = "gpus"

#: What a task takes of what its host has so many of: (name, number), by name. GPUs are counted in hundredths.
Needs = tuple[tuple[str, int], ...]


class ResourceRequest(NamedTuple):
    """What a task asks of its host. Jobs that ask for the same have equal ones, so the dispatcher compares requests,
    not jobs."""

    group: str  #: empty = any
    on_host: str  #: empty = any
    code_index: int  #: the host must have acknowledged it
    slots: float  #: slots a task takes
    needs: Needs = ()  #: what a task takes besides
    labels: tuple[str, ...] = ()  #: rules that must hold for the host's labels
    prefer: tuple[str, ...] = ()  #: rules of which as many as possible should
    pack: bool = False  #: fill one host after the other
    preempts: bool = False  #: what has lower priority makes room for it
    ends_within_s: float = 0.0  #: its tasks have ended so long after their start; a power of two, 0 = not known
    gang: int = 0  #: so many tasks start at once or none; 0 = each for itself
    alternatives: tuple[ResourceRequest, ...] = ()  #: what a task may take instead, the best first; they have no others
    python: str = ""  #: the version that its pickles need; empty = any
    environment: str = ""  #: the key of the project's environment, which its host must have installed
    cards: CardFilter = ANY_CARD  #: if it `shares`, `needs` has a whole GPU until the request is `sized`
    pool: str = ""  #: whose kept workers may run its tasks; empty = it keeps none

    def sized(self, gpu_parts: int) -> ResourceRequest:
        """Returns a request by GPU memory with the hundredths that it takes of its chosen card. 0 changes nothing."""
        if not gpu_parts:
            return self
        needs = tuple((name, gpu_parts if name == GPUS else number) for name, number in self.needs)
        return self._replace(needs=needs, cards=self.cards._replace(shares=False))

    def need_in_words(self, name: str) -> str:
        """Returns one of its needs in words."""
        words = described(name, dict(self.needs)[name])
        return self.cards.described(words) if name == GPUS else words

    one_per_host: bool = False  #: no two members of a gang share a host
    sharing_hosts: tuple[str, ...] = ()  #: the only ones that have the job's directory; empty = any will do
    is_personal: bool = False  #: a personal token has submitted the job, so its tasks run in their user's sandbox
    needs_landlock: bool = False  #: its tasks are sealed, and not by the mounts of an image

    @property
    def variants(self) -> tuple[ResourceRequest, ...]:
        """Returns this request and its alternatives, the preferred one first."""
        return (self, *self.alternatives) if self.alternatives else (self,)

    @property
    def most_slots(self) -> float:
        """Returns the slots that a task takes at most."""
        return max(each.slots for each in self.variants) if self.alternatives else self.slots


def request_of(spec: JobSpec, code_index: int, environment: str = "", *, is_personal: bool = False) -> ResourceRequest:
    """Returns the request of a job that runs `spec` with the code of `code_index`."""
    needs = needs_of(spec) if spec.memory_bytes or wants_gpus(spec) or spec.resources else ()
    ends_within_s = within(spec.timeout_s + spec.grace_s) if limits_attempts(spec) else 0.0
    own_slots = slots_of(spec.cpus)
    alternatives: tuple[ResourceRequest, ...] = ()
    for number in range(len(spec.alternatives)):
        other = request_of(spec_as(spec, number + 1), code_index, environment, is_personal=is_personal)
        alternatives += (other._replace(pool=""),)
    return ResourceRequest(
        spec.group, spec.on_host, code_index, own_slots, needs, spec.labels, spec.prefer, spec.pack, spec.preempt,
        ends_within_s, gang_size(spec), alternatives, spec.python if spec.kind == "function" else "",
        environment, cards=_card_filter(spec), one_per_host=spec.hosts > 0,
        pool=pool_of(spec, code_index) if needs else "",
        sharing_hosts=spec.submit_directory.hosts if spec.submit_directory else (), is_personal=is_personal,
        needs_landlock=spec.reuse and spec.image is None,
    )  # fmt: skip


def _card_filter(spec: JobSpec) -> CardFilter:
    """Returns which GPUs a job accepts: by model, by memory, and by the driver that its container image needs."""
    drivers = driver_requirements(spec.image, spec.env) if spec.image is not None and wants_gpus(spec) else ()
    if not (spec.gpu_model or spec.gpu_memory_bytes or drivers):
        return ANY_CARD
    return CardFilter(spec.gpu_model, spec.gpu_memory_bytes, shares=not fixed_gpus(spec), drivers=drivers)


def limits_attempts(spec: JobSpec) -> bool:
    """Returns whether a job's attempts have a time limit. That of a pilot holds for each of its calls instead."""
    return bool(spec.timeout_s and not spec.pilots_of)


def gang_size(spec: JobSpec) -> int:
    """Returns how many tasks of the job start at once or not at all; 0 = each starts for itself."""
    return spec.count if spec.gang < 0 else spec.gang


def within(limit_s: float) -> float:
    """Rounds a time limit up to a power of two, so that jobs with similar limits have equal requests."""
    mantissa, exponent = frexp(limit_s)
    return ldexp(1.0, exponent - 1 if mantissa == 0.5 else exponent)


def needs_of(spec: JobSpec) -> Needs:
    """Returns what a task takes besides slots."""
    gpu_parts = (parts_of(spec.gpus) or WHOLE) if wants_gpus(spec) else 0
    needs = {MEMORY: spec.memory_bytes, GPUS: gpu_parts, **(spec.resources or {})}
    return tuple(sorted((name, number) for name, number in needs.items() if number))


def described(name: str, number: int) -> str:
    """Returns a number of something that is counted, in words."""
    if name == MEMORY:
        return f"{size_text(number)} of memory"
    return in_words(number) if name == GPUS else f"{number} {name}"


def needs_of_host(request: ResourceRequest) -> str:
    """Returns in words what a task takes of its host."""
    words = counted(request.slots, "CPU")
    return ", ".join([words, *(request.need_in_words(name) for name, _ in request.needs)])


def shown(name: str, number: float) -> float:
    """Converts a counted amount to the units that users see: GPUs instead of their hundredths."""
    return gpus_of(int(number)) if name == GPUS else number


def figure_of(name: str, number: float) -> str:
    """Returns an amount for a sentence that has already named what is counted."""
    return size_text(number) if name == MEMORY else f"{shown(name, number):.10g}"


def gpu_share(request: ResourceRequest) -> float:
    """Returns the part of a GPU that a task shares; 0 if it has GPUs to itself, or none."""
    return dict(request.needs).get(GPUS, 0) % WHOLE / WHOLE


def held(needs: Needs, gpus: tuple[int, ...]) -> Iterable[tuple[str | int, int]]:
    """Returns what an attempt adds to `Host.taken`: its needs by name, and its hundredths of each GPU by number."""
    if not gpus:
        return needs
    each = min(WHOLE, dict(needs)[GPUS])
    return (*needs, *((gpu, each) for gpu in gpus))
