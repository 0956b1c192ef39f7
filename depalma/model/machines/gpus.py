"""GPUs as devices: what a card is, which cards a job accepts, what tasks use of them, and who has which. [pure]

docs/gpus.md has the rules for users.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Literal, NamedTuple

from msgspec import Struct

from depalma.model.software.driver_requirements import DriverFacts, DriverRequirement
from depalma.model.text.amounts import size_text
from depalma.model.text.characters import ascii_lower

#: Most cards of a host; 8 cards with MIG have 56 instances.
MAX_CARDS = 256
#: Most GPUs of a host that only states their number.
MAX_GPUS = 100_000
#: Longest UUID or model.
MAX_NAME = 200
_MOST = 1e18
#: `mig` or `3g`, but not `80gb`. Stored logs were read with `re.IGNORECASE`, which also takes two Turkish letters as i.
_MIG_PROFILE = re.compile(r"[Mm][Ii\u0130\u0131][Gg]|[0-9][Gg](?![Bb])")

#: `shared`: a part is still free. `busy`: other programs use it. `kept`: it is not offered. `away`: it or its host
#: takes no work now.
GpuState = Literal["free", "shared", "taken", "busy", "kept", "away"]


class Card(Struct, frozen=True, array_like=True, gc=False):
    """A GPU, or a MIG instance of one."""

    uuid: str  #: as the vendor's runtime takes it; for an AMD card without a UUID, its index there
    model: str
    memory_bytes: int  #: 0 = not known
    vendor: Literal["nvidia", "amd"] = "nvidia"
    is_missing: bool = False  #: its agent no longer finds it; it is listed so that the others keep their numbers
    cuda_index: int | None = None  #: as CUDA or HIP counts; None if that may differ from how the agent does
    is_instance: bool = False  #: of MIG; CUDA lets a process use only one of these
    is_exclusive: bool = False  #: its compute mode allows only one process
    driver: DriverFacts | None = None  #: None for AMD's cards
    is_unified: bool = False  #: its memory is the host's
    is_prohibited: bool = False  #: its compute mode allows no process


class CardFilter(NamedTuple):
    """Which cards a task accepts."""

    model: str = ""
    memory_bytes: int = 0
    shares: bool = False  #: the task takes only `memory_bytes` of its card, so its part depends on the card
    drivers: tuple[DriverRequirement, ...] = ()  #: what the platforms of its image require

    @property
    def names_cards(self) -> bool:
        """Whether the task asks for a model or for memory, which a host that only counts its GPUs cannot promise."""
        return bool(self.model or self.memory_bytes)

    def unmet_requirement(self, card: Card) -> DriverRequirement | None:
        """Returns the requirement that rejects a card's driver, if any. An unknown driver is accepted."""
        return next((each for each in self.drivers if card.driver is not None and each.rejects(card.driver)), None)

    def accepts(self, card: Card) -> bool:
        """Returns whether a card has the memory, driver and model that the task asks for, be it free or not."""
        if card.memory_bytes < self.memory_bytes or self.unmet_requirement(card):
            return False
        # A MIG instance matches only a model that names a MIG profile: `a100` does not mean a seventh of an A100.
        models = [each for each in self.model.split(",") if not card.is_instance or _MIG_PROFILE.search(each)]
        return not self.model or any(is_model(f"{card.vendor} {card.model}", each) for each in models)

    def described(self, gpus: str) -> str:
        """Returns the GPU request for messages, such as `2 GPUs of model a100`. `gpus` is the part `2 GPUs`."""
        model = f" of model {self.model}" if self.model else ""
        if self.shares:
            return f"{size_text(self.memory_bytes)} of a GPU{model}"
        return gpus + model + (f" with {size_text(self.memory_bytes)}" if self.memory_bytes else "")


ANY_CARD = CardFilter()


class CardUse(Struct, frozen=True, array_like=True, gc=False):
    """What a running attempt uses of one card now. None = the driver does not tell."""

    busy_percent: float | None = None
    memory_bytes: int | None = None


class GpuUse(Struct, frozen=True, array_like=True, gc=False):
    """What an attempt has used of its cards. None = not measured."""

    busy_s: float | None = None  #: time × utilization, summed over its cards
    peak_memory_bytes: int | None = None  #: on one card
    parts: int = 0  #: the hundredths that it held, if it asked by memory; the masters fill it in


def recorded_use(measured: GpuUse | None, parts: int) -> GpuUse | None:
    """Returns the GPU use to store for an ended attempt that held `parts` hundredths of a card.

    The agent's measurements are dropped if one of them is negative, not a number, or absurdly large.
    """
    if measured is None or not all(0 <= (each or 0) < _MOST for each in (measured.busy_s, measured.peak_memory_bytes)):
        return GpuUse(parts=parts) if parts else None
    return GpuUse(measured.busy_s, measured.peak_memory_bytes, parts)


@lru_cache(maxsize=4096)
def is_model(name: str, wanted: str) -> bool:
    """Returns whether a card's name matches one of the models in `wanted`, which has commas between them.

    Whole words count, in any case and with any separators: `a100-80gb` matches `NVIDIA A100-SXM4-80GB`, and `rtx4090`
    matches `GeForce RTX 4090`, but `a10` does not match `A100`.
    """
    words = words_of(name)
    runs = {"".join(words[first:stop]) for stop in range(len(words) + 1) for first in range(stop)}
    return any(runs.issuperset(each) or "".join(each) in runs for each in map(words_of, wanted.split(",")))


def words_of(model: str) -> list[str]:
    """Splits the name of a GPU model into its runs of letters and digits, in lower case."""
    return re.findall("[a-z0-9]+", ascii_lower(model))


class GpuHolder(Struct, frozen=True, kw_only=True):
    """A task that has a GPU or a part of it. Figures are None until they are measured."""

    task: str  #: `42.7`; empty for a worker that keeps the GPU between calls
    job: int
    name: str
    user: str
    share: float  #: 1 = all of it
    since: float
    busy_percent: float | None = None
    memory_bytes: int | None = None
    idle_s: float = 0.0  #: for how long it has used none of its GPUs


class GpuView(Struct, frozen=True, kw_only=True):
    """One GPU of a host. Model, UUID and memory are empty if the host has only a number of GPUs."""

    host: str
    number: int
    uuid: str
    model: str
    memory_bytes: int
    state: GpuState
    reason: str  #: why no task gets it
    free_share: float  #: what a task can get of it now, from 0 to 1
    busy_percent: float | None  #: of all programs together, as is the memory
    memory_used_bytes: int | None
    holders: tuple[GpuHolder, ...]


class GpuPage(Struct, frozen=True, kw_only=True):
    """Some GPUs, by host and number."""

    gpus: list[GpuView]
    total: int
    offset: int
    states: dict[str, int]  #: how many match, before the filter by state
    hides_gpus: bool  #: tasks that ask for no GPU see none
