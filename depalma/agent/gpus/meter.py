"""Finds and measures the GPUs that this agent may see. A host without a driver pays for one look at the start.

Drivers may hang for ever. So a thread asks them, and nothing waits for it.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
import time
from collections.abc import Callable
from math import inf
from pathlib import Path

from msgspec.structs import replace

from depalma.agent.gpus import amd, nvidia
from depalma.agent.gpus.readings import CardReading, DriverReading
from depalma.agent.gpus.variables import CUDA, HIP, ROCR, selected
from depalma.agent.monitor import process_tree
from depalma.model import GpuLoad
from depalma.model.machines.gpus import Card

log = logging.getLogger(__name__)

#: Between two readings: while no task has a GPU, and while one has.
PERIOD_S, IN_USE_PERIOD_S = 10.0, 2.0
#: The pause after a slow reading, as a multiple of its duration. Without persistence mode, each reading has to start
#: the idle cards.
_REST, _IN_USE_REST = 20, 2
_POLL_S = 0.02


class GpuMeter:
    """The cards of this host, and the newest reading of each.

    `tasks_below` returns the process above all tasks. Without `offers_cards`, the host has none, but still hides them.
    """

    def __init__(
        self, root: Path = Path("/"), tasks_below: Callable[[], int] = os.getpid, *, offers_cards: bool = True
    ) -> None:
        self._root = root
        self._tasks_below = tasks_below
        self._offers_cards = offers_cards
        self._nvidia = nvidia.NvidiaDriver(root) if nvidia.is_installed() else None
        self.has_driver = self._nvidia is not None or amd.is_installed(root)
        self.cards: tuple[Card, ...] | None = None  #: None = not known yet
        self.is_in_use = False
        self._readings: dict[str, CardReading] = {}
        self._foreign_bytes: dict[str, int] = {}
        self._read_s = -inf
        self._began_s = -inf  #: when the newest reading began
        self._took_s = 0.0  #: by the last reading, if that succeeded
        self._asked_s = inf  #: when the reading in progress began; inf if there is none
        self._problem = ""
        self._stop = threading.Event()
        self._wake = threading.Event()  #: somebody waits for a new reading, or for the end

    @property
    def readings(self) -> dict[str, CardReading]:
        """The newest reading of each card by UUID; empty once they are stale. Each measurement makes a new dict."""
        return self._readings if time.monotonic() - self._read_s < 3 * self.idle_period_s else {}

    @property
    def idle_period_s(self) -> float:
        """Returns the time between two readings while no task has a GPU."""
        return max(PERIOD_S, _REST * self._took_s)

    @property
    def latest(self) -> tuple[GpuLoad, ...]:
        """Returns the load of each card."""
        return tuple(
            GpuLoad(
                each.card.model,
                each.busy_percent or 0.0,
                each.memory_used_bytes,
                each.card.memory_bytes,
                uuid,
                self._took_s,
                self._foreign_bytes.get(uuid, 0),
            )
            for uuid, each in self.readings.items()
            if each.card is not None
        )

    def problem(self) -> str:
        """Returns what is wrong with the GPUs or their driver; empty if nothing is known."""
        limit_s = 2 * nvidia.ANSWER_S + (self._nvidia.start_s if self._nvidia is not None else 0.0)
        return nvidia.NO_ANSWER if time.monotonic() > self._asked_s + limit_s else self._problem

    def start(self) -> None:
        """Begins to measure, if there is a driver."""
        if self.has_driver:
            threading.Thread(target=self._run, name="gpu-meter", daemon=True).start()

    def stop(self) -> None:
        """Ends the thread and the probe; waits for neither."""
        self._stop.set()
        self._wake.set()
        if self._nvidia is not None:
            self._nvidia.interrupt()

    async def read_anew(self, timeout_s: float) -> dict[str, CardReading]:
        """Returns the readings of a measurement that begins after this call; none if that takes too long."""
        asked_s = time.monotonic()
        self._wake.set()
        while self._began_s < asked_s:
            if not self.has_driver or time.monotonic() > asked_s + timeout_s:
                return {}
            await asyncio.sleep(_POLL_S)
        return self._readings

    def _run(self) -> None:
        """Measures the GPUs until `stop`: often while a task has one, and else once in `idle_period_s`."""
        while not self._stop.is_set():
            if self._wake.is_set() or self.is_in_use or time.monotonic() >= self._read_s + self.idle_period_s:
                self._wake.clear()
                self.measure()
            self._wake.wait(max(IN_USE_PERIOD_S, _IN_USE_REST * self._took_s))
        self.close()

    def close(self) -> None:
        """Ends the NVML probe process that `measure` has started. Blocks."""
        if self._nvidia is not None:
            self._nvidia.close()

    def measure(self) -> None:
        """Asks the driver once, and updates the list of cards, their readings and the current problem. Blocks."""
        began_s = self._asked_s = time.monotonic()
        try:
            reading = self._read_visible()
        except OSError as error:
            reading = DriverReading(problem=f"the files of the GPUs cannot be read: {error}")
        self._asked_s = inf
        if self._stop.is_set():
            return
        problem = reading.problem or next((each.problem for each in reading.cards if each.problem), "")
        if problem and problem != self._problem:
            log.warning("%s", problem)
        found = tuple(each.card for each in reading.cards if each.card is not None)
        # A card that fails stays on the list: its host is shown as unhealthy, and not as one that never had it.
        if not problem or (found and self.cards is None):
            self.cards = found
        self._readings = {each.card.uuid: each for each in reading.cards if each.card is not None}
        self._foreign_bytes = {uuid: self._foreign_memory(each) for uuid, each in self._readings.items()}
        self._problem, self._read_s = problem, time.monotonic()
        self._took_s = 0.0 if problem else round(reading.took_s, 1)
        self._began_s = began_s

    def _foreign_memory(self, reading: CardReading) -> int:
        """Returns the bytes of a card that are known to belong to processes which are no tasks of this agent."""
        sizes = reading.memory_by_pid or {}
        return sum(size or 0 for pid, size in sizes.items() if process_tree.is_outside(pid, self._tasks_below()))

    def _read_visible(self) -> DriverReading:
        """Reads the cards that the agent's own `*_VISIBLE_DEVICES` allow: NVIDIA's, or else AMD's.

        A host offers only one vendor's cards. Both runtimes obey CUDA_VISIBLE_DEVICES, so a task could not be kept from
        the other vendor's.
        """
        if not self._offers_cards:
            return DriverReading()
        of_nvidia = self._nvidia.read() if self._nvidia is not None else DriverReading()
        if not of_nvidia.cards and not (self.cards and self.cards[0].vendor == "nvidia"):
            of_amd = amd.read_driver(self._root).cards
            if any(each.card or each.problem for each in of_amd):
                of_runtime = _visible(of_amd, os.environ.get(ROCR))
                for index, each in enumerate(of_runtime):  # HIP counts what the runtime has let through
                    each.names = (str(index), *(name for name in each.names if not name.isdecimal()))
                    each.card = each.card and replace(each.card, cuda_index=index)
                return DriverReading(_visible(of_runtime, os.environ.get(HIP, os.environ.get(CUDA))))
        return DriverReading(_visible(of_nvidia.cards, os.environ.get(CUDA)), of_nvidia.problem, of_nvidia.took_s)


def _visible(cards: list[CardReading], listed: str | None) -> list[CardReading]:
    return [cards[place] for place in selected(listed, [card.names for card in cards])]
