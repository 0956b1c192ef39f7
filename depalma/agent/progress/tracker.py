"""Follows the running attempts: reads what they report, measures what they use, and tells the leader.

The leader gets at most one frame a second from a host, with the last, lowest and highest values, however often tasks
report. Curves stay here until somebody asks. Values go into the log only with a checkpoint, or when an attempt ends.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.notices import ANNOUNCE_AFTER_S
from depalma.agent.core.warning_text import as_warning
from depalma.agent.monitor.clock import boottime
from depalma.agent.monitor.task_limits import cpu_time_of, resident_bytes_of
from depalma.agent.progress import files
from depalma.agent.progress.gpu_use import GpuRecord
from depalma.agent.progress.record import AttemptRecord, RungRecord
from depalma.agent.runner import Runner
from depalma.agent.sampler import AttemptPids, Sampler
from depalma.model import AttemptRef
from depalma.model.attempts.in_task import REPORT_SUFFIX, report_file_name
from depalma.model.output.progress import AttemptCurves, TaskSample, thinned
from depalma.model.output.reported_values import LastValues, packed_values, size_of
from depalma.model.protocols.agents import MAX_FRAME_BYTES, AskCurves, CurvesAnswer, FromAgent, Samples, Welcome

#: CPU and memory are measured this often at first, and less often once all attempts have run for a minute.
_MEASURE_S, _CALM_MEASURE_S, _CALM_AFTER_S = 2, 5, 60.0
_SAVE_S = 30.0
#: The share of a CPU that reading lines may take.
_READ_SHARE = 0.1
#: The values in one frame of samples. The attempts that do not fit send only their first names until they end.
_MOST_SAMPLED_BYTES = MAX_FRAME_BYTES // 2


@dataclass(slots=True)
class _Followed:
    """An attempt that has been seen running."""

    record: AttemptRecord
    lines_file: Path
    saved_at: float
    saved_bytes: int = 0  #: `record.read_bytes` then
    saved_gpu_peak: int | None = None
    cpu_s: float = 0.0  #: used until `measured_s`
    measured_s: float | None = None


class ProgressTracker(AttemptListener):
    """The records of this host's attempts."""

    def __init__(self, core: AgentCore, runner: Runner, sampler: Sampler, send: Callable[[FromAgent], None]) -> None:
        self._core = core
        self._runner = runner
        self._sampler = sampler
        self._send = send
        self._followed: dict[AttemptRef, _Followed] = {}
        self._has_news = False  #: whether the leader has to be sent new samples
        self._next_measuring_s = 0.0
        self._warnings: dict[AttemptRef, tuple[str, ...]] = {}  #: as of the last sample

    # ------------------------------------------------------------ while attempts run

    def welcomed(self, welcome: Welcome) -> None:
        """Has the next sample send the warnings and the rungs to the new leader."""
        self._warnings = {}
        self._has_news |= bool(self._followed)

    async def sampled(self, running: list[Running]) -> None:
        """Reads new lines, tells the leader what has changed, and measures if that is due."""
        for ref in self._followed.keys() - self._core.attempts.keys():
            self._finish(ref)  # The attempt was killed without a report.
        running = [each for each in running if each.running_s >= ANNOUNCE_AFTER_S or each.executor.suspended]
        cost_s = 0.0
        for attempt, _, running_s in running:
            began_s = time.thread_time()
            for _ in self._read_pieces(attempt.ref, running_s):
                cost_s += time.thread_time() - began_s
                await asyncio.sleep(0)
                began_s = time.thread_time()
            cost_s += time.thread_time() - began_s
            for topic, text in self._problems_of(attempt.ref).items():
                self._runner.emit(ev.WarnUser(attempt.ref, topic, text))
            # While a gang member is idle, samples are always sent: one member's activity has to save the others at
            # once.
            self._has_news |= attempt.idle_in_gang_s is not None
            await asyncio.sleep(0)
        warnings = {ref: tuple(each.warnings.values()) for ref, each in self._core.attempts.items() if each.warnings}
        if self._has_news or warnings != self._warnings:
            self._has_news, self._warnings = False, warnings
            self._send(Samples(tuple(self._samples())))
        if running and boottime() >= self._next_measuring_s:
            is_calm = all(each.running_s > _CALM_AFTER_S for each in running)
            self._next_measuring_s = boottime() + (_CALM_MEASURE_S if is_calm else _MEASURE_S) - 0.5
            await self._measure()
        if cost_s > _READ_SHARE:
            await asyncio.sleep(cost_s / _READ_SHARE)

    def _follow(self, attempt: ev.LocalAttempt, running_s: float) -> _Followed:
        """Returns what is tracked of an attempt, and starts tracking it on the first call."""
        if attempt.ref not in self._followed:
            now = time.time()
            # Only a command that outlives its agent can have been followed by an earlier agent.
            saved = files.load(self._runner.output.root, attempt.ref) if attempt.outliving else None
            lines_file = self._spool_of(attempt.job.template.proven_user) / report_file_name(attempt.ref)
            record = saved or AttemptRecord.beginning_with(attempt.argument.checkpoint_values, now - running_s)
            record.series.has_checkpoint |= bool(attempt.argument.checkpoint)
            if attempt.job.spec.prune and record.trial is None:
                record.trial = RungRecord(attempt.job.spec.prune.removeprefix("-"))
            self._followed[attempt.ref] = _Followed(record, lines_file, now)
        return self._followed[attempt.ref]

    def values_of(self, attempt: ev.LocalAttempt) -> LastValues:
        """Returns what an attempt has reported last, up to this moment."""
        for each in self._sampler.running():
            if each.attempt is attempt:
                self._read(attempt.ref, each.running_s)
                return self._followed[attempt.ref].record.last_values
        return attempt.last_values

    def gpu_record(self, attempt: ev.LocalAttempt, running_s: float) -> GpuRecord:
        """Returns a running attempt's record of GPU use for the caller to update, and has the next sample sent."""
        record = self._follow(attempt, running_s).record
        record.gpu = record.gpu or GpuRecord()
        self._has_news = True
        return record.gpu

    def _spool_of(self, user: str) -> Path:
        return self._runner.directories.of(user).spool

    def _problems_of(self, ref: AttemptRef) -> dict[str, str]:
        """Returns the warnings about what an attempt has reported, by topic."""
        problems = self._followed[ref].record.problems if ref in self._followed else {}
        return {f"report: {topic}": as_warning(text) for topic, text in problems.items()}

    def _read(self, ref: AttemptRef, running_s: float, *, has_ended: bool = False) -> None:
        """Takes all new lines of an attempt that runs or has just ended."""
        for _ in self._read_pieces(ref, running_s, has_ended=has_ended):
            pass

    def _read_pieces(self, ref: AttemptRef, running_s: float, *, has_ended: bool = False) -> Iterator[None]:
        """Takes the new lines of an attempt, and yields after each piece."""
        for _ in range(2 * files.MOST_PIECES):  # A piece ends with a line, so it may be short.
            attempt = self._core.attempts.get(ref)
            if attempt is None or attempt.state != "sent":
                return
            followed, now = self._follow(attempt, running_s), time.time()
            record = followed.record
            lines = files.read_lines(followed.lines_file, record, has_ended=has_ended)
            record.take(lines, now, running_s)
            record.read_at = now
            self._has_news |= bool(lines)
            self._save_if_due(ref, followed, now)
            if not lines or (len(lines) < files.MOST_READ_BYTES / 2 and not has_ended):
                return
            yield

    def _save_if_due(self, ref: AttemptRef, followed: _Followed, now: float) -> None:
        record = followed.record
        # A new GPU peak is saved at once: the next agent may never see it again.
        gpu_peak = record.gpu.peak_memory_bytes if record.gpu else None
        # Lines are freed only when their record is saved, and the next agent can read the rest at once.
        if (
            abs(now - followed.saved_at) > _SAVE_S
            or gpu_peak != followed.saved_gpu_peak
            or record.read_bytes - followed.saved_bytes > files.MOST_READ_BYTES / 2
        ):
            files.save(self._runner.output.root, ref, record)
            files.free_read_lines(followed.lines_file, record)
            followed.saved_at, followed.saved_bytes, followed.saved_gpu_peak = now, record.read_bytes, gpu_peak

    async def _measure(self) -> None:
        """Adds the current CPU and memory use of each tracked attempt to its curves."""
        measured = await asyncio.to_thread(_uses, await self._sampler.processes())
        for ref in measured.keys() & self._followed.keys():
            followed, use = self._followed[ref], measured[ref]
            series, now = followed.record.series, time.time()
            if followed.measured_s is not None and use.at_s > followed.measured_s:
                cpus = max(0.0, use.cpu_s - followed.cpu_s) / (use.at_s - followed.measured_s)
                series.cpus = thinned([*series.cpus, (now, round(cpus, 2))])
            series.memory_bytes = thinned([*series.memory_bytes, (now, use.memory_bytes)])
            followed.cpu_s, followed.measured_s = use.cpu_s, use.at_s
            self._has_news = True

    def cpus_of(self, ref: AttemptRef) -> float | None:
        """Returns how many CPUs an attempt used when it was last measured, if it was."""
        curve = self._followed[ref].record.series.cpus if ref in self._followed else ()
        return curve[-1][1] if curve else None

    def gpu_percents_of(self, attempt: ev.LocalAttempt) -> dict[str, float]:
        """Returns how busy an attempt keeps each of its cards, by UUID, as far as that is known."""
        record = self._followed[attempt.ref].record.gpu if attempt.ref in self._followed else None
        uses = zip(attempt.argument.cards, record.now if record else (), strict=False)
        return {card.uuid: use.busy_percent for card, use in uses if use.busy_percent is not None}

    def _samples(self) -> Iterable[TaskSample]:
        """Yields the leader's sample of each running attempt, and of each other attempt that has warnings."""
        now = time.time()
        followed = {each.attempt.ref: each for each in self._sampler.running() if each.attempt.ref in self._followed}
        for ref in self._warnings.keys() - followed.keys():  # These wait for their inputs, or for their upload.
            awaits_room = self._core.attempts[ref].awaits_room
            outcome = self._core.uploading[ref].outcome if ref in self._core.uploading else ""
            yield TaskSample(*ref, now, warnings=self._warnings[ref], awaits_room=awaits_room, outcome=outcome)
        room_bytes = _MOST_SAMPLED_BYTES
        for ref, (attempt, _, running_s) in followed.items():
            record, since = self._followed[ref].record, now - running_s
            total_s = record.total_s()
            ends_at = None if total_s is None else round(since + max(total_s, running_s))
            values = record.last_values
            if (room_bytes := room_bytes - size_of(values)) < 0:
                names = [name for name in record.series.main_names() if name in record.values]
                extremes = {name: record.extremes[name] for name in names if name in record.extremes}
                values = packed_values({name: record.values[name] for name in names}, extremes)
            sample = TaskSample(*ref, since, values, ends_at, warnings=self._warnings.get(ref, ()))
            sample = replace(sample, idle_s=attempt.idle_in_gang_s, rungs=record.trial.rungs if record.trial else ())
            if record.series.cpus:
                sample = replace(
                    sample, cpus=record.series.cpus[-1][1], memory_bytes=int(record.series.memory_bytes[-1][1])
                )
            if record.gpu is not None:
                sample = replace(sample, cards=record.gpu.now, gpu_idle_s=round(record.gpu.idle_s))
            yield sample

    def answer(self, question: AskCurves) -> CurvesAnswer:
        """Returns the curves of running and ended attempts; empty ones where none are kept."""
        found = []
        for ref in question.attempts:
            record = self._followed[ref].record if ref in self._followed else files.load(self._runner.output.root, ref)
            found.append(record.series.only(question.name) if record else AttemptCurves())
        return CurvesAnswer(question.request, tuple(found))

    # ------------------------------------------------------------ when they end

    def ended(self, attempts: dict[ev.LocalAttempt, float]) -> None:
        """Notes on each attempt what it has reported last, and what it has used of its GPUs."""
        names_by_user: dict[str, set[str]] = {}  # one listing for a batch: most short tasks have reported nothing
        for attempt, running_s in attempts.items():
            ref, user = attempt.ref, attempt.job.template.proven_user
            if user not in names_by_user:
                names_by_user[user] = _lines_files_in(self._spool_of(user))
            names = names_by_user[user]
            if ref in self._followed or attempt.outliving or (names and report_file_name(ref) in names):
                self._read(ref, running_s, has_ended=True)
            if ref in self._followed:
                attempt.warnings.update(self._problems_of(ref))
                record = self._finish(ref)
                attempt.last_values, attempt.gpu_use = record.last_values, record.gpu.total() if record.gpu else None
                attempt.rungs = record.trial.rungs if record.trial else ()

    def _finish(self, ref: AttemptRef) -> AttemptRecord:
        """Stops tracking an attempt: saves its record if it has any data, and deletes its file of progress lines."""
        followed = self._followed.pop(ref)
        if followed.record.values or followed.record.series.cpus:
            files.save(self._runner.output.root, ref, followed.record)
            self._has_news = True  # The next frame makes the leader forget this attempt's sample.
        with suppress(OSError):
            followed.lines_file.unlink()
        return followed.record


def _lines_files_in(spool: Path) -> set[str]:
    try:
        return {name for name in os.listdir(spool) if name.endswith(REPORT_SUFFIX)}
    except OSError:
        return set()


class _Use(NamedTuple):
    at_s: float
    cpu_s: float
    memory_bytes: int


def _uses(processes: dict[AttemptRef, AttemptPids]) -> dict[AttemptRef, _Use]:
    return {
        ref: _Use(boottime(), sum(map(cpu_time_of, pids.all)), sum(map(resident_bytes_of, pids.all)))
        for ref, pids in processes.items()
    }
