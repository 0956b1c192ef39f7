"""Tells the leader which cards this host has, and attributes each reading of them to the running attempts."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.core import events as ev
from depalma.agent.gpus.meter import PERIOD_S, GpuMeter
from depalma.agent.gpus.readings import CardReading
from depalma.agent.monitor.clock import boottime
from depalma.agent.progress.tracker import ProgressTracker
from depalma.agent.sampler import Sampler
from depalma.model import AttemptRef, ProcessView, Report
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.machines.gpu_fractions import WHOLE
from depalma.model.machines.gpus import Card, CardUse
from depalma.model.protocols.agents import CardList, FromAgent, Welcome

#: How long the agent's start, or the report of a failure, waits for the driver.
_READING_S = 3.0
#: A program that has run out of memory takes some seconds to exit, in which the neighbour may have been ended.
_BLAME_S = 10.0


class _Excess(NamedTuple):
    """An attempt has taken more than its part of a card. It is being ended, and keeps the memory until then."""

    uuid: str
    words: str  #: for its neighbours
    ended_at: float = inf


class GpuWatch(AttemptListener):
    """Applies the limits on GPU memory and idleness. `deliver` takes events for the core, `send` frames."""

    def __init__(
        self,
        meter: GpuMeter,
        sampler: Sampler,
        progress: ProgressTracker,
        deliver: Callable[[ev.AnyEvent], None],
        send: Callable[[FromAgent], None],
    ) -> None:
        self._meter = meter
        self._sampler = sampler
        self._progress = progress
        self._deliver = deliver
        self._send = send
        self._told: tuple[Card, ...] | None = None
        self._readings: dict[str, CardReading] = {}  #: as of the last sample
        self._attributed_s = boottime()
        self._excesses: dict[AttemptRef, _Excess] = {}

    async def await_first_reading(self) -> None:
        """Waits a moment for the driver, so that the host does not first appear without its cards."""
        await self._meter.read_anew(_READING_S)

    def welcomed(self, welcome: Welcome) -> None:
        """Sends a new leader this host's cards. The leader assigns no card before it has the list."""
        self._told = None
        self._tell_cards()

    def _tell_cards(self) -> None:
        """Sends the leader this host's list of GPUs if it has changed."""
        cards = self._meter.cards
        if cards is not None and cards != self._told:
            self._told = cards
            self._send(CardList(cards))

    async def sampled(self, running: list[Running]) -> None:
        """Reports a changed list of GPUs, and charges a new reading of them, if any, to the running attempts."""
        self._tell_cards()
        self._meter.is_in_use = any(each.attempt.argument.cards for each in running)
        for ref, excess in list(self._excesses.items()):
            is_killed_unheard = excess.ended_at == inf and all(each.attempt.ref != ref for each in running)
            if is_killed_unheard or time.time() > excess.ended_at + 2 * _BLAME_S:
                del self._excesses[ref]
        before, self._readings = self._readings, self._meter.readings
        if not self._meter.is_in_use:
            self._attributed_s = boottime()
        elif self._readings is not before:
            await self._attribute()

    async def blame_neighbour(self, attempt: ev.LocalAttempt, report: Report) -> None:
        """Notes on an attempt that has just failed which task had more than its part of their card, if any had."""
        # The neighbour may have filled the card since the last reading.
        has_neighbours = any(each.attempt.argument.cards for each in self._sampler.running())
        if has_neighbours and await self._meter.read_anew(_READING_S):
            with contextlib.suppress(TimeoutError):  # The driver replaces a monitor that does not answer.
                await self._attribute()
        since = max(report.started_at or 0.0, (report.finished_at or 0.0) - _BLAME_S)
        for excess in self._excesses.values():
            if excess.uuid == attempt.argument.cards[0].uuid and excess.ended_at > since:
                attempt.neighbours_fault = excess.words

    def ended(self, attempts: dict[ev.LocalAttempt, float]) -> None:
        """Notes until when an attempt has had more than its part."""
        for ref in self._excesses.keys() & {each.ref for each in attempts} if self._excesses else ():
            self._excesses[ref] = self._excesses[ref]._replace(ended_at=time.time())

    async def _attribute(self) -> None:
        """Adds the newest readings to each attempt's record, and warns or ends attempts that exceed a GPU limit."""
        pids = {ref: set(each.all) for ref, each in (await self._sampler.processes()).items()}
        of_tasks = {pid for own in pids.values() for pid in own}
        now = boottime()
        # The span is capped, because time in which the driver was silent or the machine asleep must not count as idle.
        span_s, self._attributed_s = min(now - self._attributed_s, PERIOD_S), now
        events: list[ev.AnyEvent] = []
        for attempt, executor, running_s in (each for each in self._sampler.running() if each.attempt.argument.cards):
            spec, cards = attempt.job.spec, attempt.argument.cards
            own, parts = pids.get(attempt.ref, set()), attempt.argument.held_parts(spec)
            record = self._progress.gpu_record(attempt, running_s)
            uses = [self._use(card, own, of_tasks, shares=parts < WHOLE) for card in cards]
            # A worker runs many short calls, so the sampled call is charged for all time since the last reading.
            own_span_s = span_s if executor.is_worker else min(span_s, running_s)
            record.take(uses, 0.0 if executor.suspended else own_span_s)
            if spec.idle_gpu_s and not attempt.should_stop:
                events.append(ev.WarnUser(attempt.ref, "idle GPU", record.warning(spec.idle_gpu_s)))
            if excess := record.excess(cards[0], parts):
                job, task, _ = attempt.ref
                words = f"task {job}.{task} took too much of the GPU: {excess}"
                self._excesses[attempt.ref] = _Excess(cards[0].uuid, words)
                reason = f"GPU memory limit exceeded: {excess}"
                events.append(ev.LimitReached(attempt.ref, StopOrder("failed", reason), "gpu_memory_limit"))
            elif reason := record.idleness(spec.idle_gpu_s):
                events.append(ev.LimitReached(attempt.ref, StopOrder("failed", reason, warn=True), "gpu_idle"))
        for event in events:
            self._deliver(event)

    def _use(self, card: Card, own: set[int], of_tasks: set[int], *, shares: bool) -> CardUse:
        """Returns the load and memory that a task's processes (`own`) have on a card, as far as they are known.

        `of_tasks` are the processes of all tasks, and `shares` says that the task has only a fraction of the card.
        """
        reading = self._meter.readings.get(card.uuid)
        if reading is None:
            return CardUse()
        return CardUse(reading.busy_percent_of(own, of_tasks, shares=shares), reading.memory_of(own))


def with_gpu_use(view: ProcessView, readings: dict[str, CardReading]) -> ProcessView:
    """Returns a process with what it uses of all cards, whether or not its task was given them."""
    used = [each for each in readings.values() if view.pid in (each.memory_by_pid or ())]
    sizes = [size for each in used if (size := each.memory_of((view.pid,))) is not None]
    busy = [each.busy_by_pid.get(view.pid, 0.0) for each in used if each.busy_by_pid or each.busy_percent == 0]
    return replace(view, gpu_percent=sum(busy) if busy else None, gpu_memory_bytes=sum(sizes) if sizes else None)
