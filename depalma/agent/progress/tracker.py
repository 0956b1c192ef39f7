"""Follows the running attempts: reads what they report, measures what they use, and tells the leader.

The leader gets at most one frame a second from a host, with last values only, however often tasks report. Curves stay
here until somebody asks. Only the last values of an attempt that has ended go into the log, with its report.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import ANNOUNCE_AFTER_S, AgentCore
from depalma.agent.gpus.use import GpuRecord
from depalma.agent.monitor.task_limits import cpu_time_of, resident_bytes_of
from depalma.agent.pace import until_wakeup_s
from depalma.agent.progress import files
from depalma.agent.progress.record import AttemptRecord
from depalma.agent.runner import Runner
from depalma.model import AttemptRef, Report
from depalma.model.cards import GpuUse
from depalma.model.features import LEVEL_0_1, Capability
from depalma.model.in_task import REPORT_SUFFIX, report_file_name
from depalma.model.progress import AttemptCurves, LastValues, TaskSample, thinned
from depalma.model.protocol import AskCurves, CurvesAnswer, FromAgent, Samples
from depalma.monitor import boottime

#: The number of our question for process trees; see `task_access.TREES_REQUEST`.
PROGRESS_TREES = -3
#: CPU and memory are measured this often at first, and less often once all attempts have run for a minute.
_MEASURE_S, _CALM_MEASURE_S, _CALM_AFTER_S = 2, 5, 60.0
_SAVE_S = 30.0
#: The share of a CPU that reading lines may take.
_READ_SHARE = 0.1
_NO_VALUES: LastValues = ()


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


class ProgressTracker:
    """The records of this host's attempts."""

    def __init__(self, core: AgentCore, runner: Runner, send: Callable[[FromAgent], None]) -> None:
        self.feature_level = LEVEL_0_1  #: of the cluster; older masters know neither samples nor values
        self._core = core
        self._runner = runner
        self._send = send
        self._followed: dict[AttemptRef, _Followed] = {}
        self._has_news = False

    # ------------------------------------------------------------ while attempts run

    async def watch(self) -> None:
        """Runs until cancelled."""
        next_measuring_s = 0.0
        while True:
            await asyncio.sleep(until_wakeup_s())
            running = self._running_times()
            for ref in self._followed.keys() - self._core.attempts.keys():
                self._finish(ref)  # it was killed without a report
            cost_s = 0.0
            for ref, running_s in running.items():
                cost_s += self._read(ref, running_s)
                await asyncio.sleep(0)
            if self._has_news and self.feature_level >= Capability.PROGRESS:
                self._has_news = False
                self._send(Samples(tuple(self._samples())))
            if self._followed and running and boottime() >= next_measuring_s:
                period_s = _CALM_MEASURE_S if min(running.values()) > _CALM_AFTER_S else _MEASURE_S
                next_measuring_s = boottime() + period_s - 0.5
                self._runner.link.send(("trees", PROGRESS_TREES))
                self._runner.link.flush()
            if cost_s > _READ_SHARE:
                await asyncio.sleep(cost_s / _READ_SHARE)

    def _running_times(self) -> dict[AttemptRef, float]:
        """Returns how long each attempt has run, not counting suspensions. Very young ones are left out."""
        now, times = boottime(), {}
        for executor in self._core.executors.by_id.values():
            if executor.queue and executor.ready and now - executor.head_since_s >= ANNOUNCE_AFTER_S:
                until_s = executor.suspended_since_s if executor.suspended else now
                times[executor.queue[0].ref] = until_s - executor.head_since_s
        return times

    def _follow(self, attempt: ev.LocalAttempt, running_s: float) -> _Followed:
        if attempt.ref not in self._followed:
            now = time.time()
            # Only a command that the monitor keeps can have been followed by an earlier agent.
            saved = files.load(self._runner.output.root, attempt.ref) if attempt.kept else None
            lines_file = self._spool_of(attempt.job.template.proven_user) / report_file_name(attempt.ref)
            self._followed[attempt.ref] = _Followed(saved or AttemptRecord(now - running_s), lines_file, now)
        return self._followed[attempt.ref]

    def gpu_record(self, attempt: ev.LocalAttempt, running_s: float) -> GpuRecord:
        """Returns what is known of a running attempt's use of GPUs, to be brought up to date."""
        record = self._follow(attempt, running_s).record
        record.gpu = record.gpu or GpuRecord()
        self._has_news = True
        return record.gpu

    def _spool_of(self, user: str) -> Path:
        return self._runner.directories.of(user).spool

    def _read(self, ref: AttemptRef, running_s: float) -> float:
        """Takes the new lines of an attempt that runs or has just ended. Returns the CPU time that this took."""
        attempt = self._core.attempts.get(ref)
        if attempt is None or attempt.state != "sent":
            return 0.0
        began_s, now = time.thread_time(), time.time()
        followed = self._follow(attempt, running_s)
        record = followed.record
        lines = files.read_lines(followed.lines_file, record)
        record.take(lines, now, running_s)
        record.read_at = now
        self._has_news |= bool(lines)
        gpu_peak = record.gpu.peak_memory_bytes if record.gpu else None  # the next agent may never see it again
        # Lines are freed only when their record is saved, and the next agent can read the rest at once.
        if (
            abs(now - followed.saved_at) > _SAVE_S
            or gpu_peak != followed.saved_gpu_peak
            or record.read_bytes - followed.saved_bytes > files.MOST_READ_BYTES / 2
        ):
            files.save(self._runner.output.root, ref, record)
            files.free_read_lines(followed.lines_file, record)
            followed.saved_at, followed.saved_bytes, followed.saved_gpu_peak = now, record.read_bytes, gpu_peak
        return time.thread_time() - began_s

    async def take_trees(self, trees: list[tuple[int, list[int]]]) -> None:
        """Measures the processes that the monitor has named."""
        refs = {f"{ref[0]}.{ref[1]}": ref for ref in self._followed}
        pids: dict[AttemptRef, list[int]] = {}
        for task, tree in self._runner.tasks_of(trees):
            if task in refs:
                pids.setdefault(refs[task], []).extend(tree)
        measured = await asyncio.to_thread(_measure, pids)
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
        now = time.time()
        for ref, running_s in self._running_times().items():
            if ref not in self._followed:
                continue
            record, since = self._followed[ref].record, now - running_s
            total_s = record.total_s()
            ends_at = None if total_s is None else round(since + max(total_s, running_s))
            warnings = tuple(self._core.attempts[ref].warnings.values())
            sample = TaskSample(*ref, since, record.last_values, ends_at, warnings=warnings)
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
            found.append(record.series if record else AttemptCurves())
        return CurvesAnswer(question.request, tuple(found))

    # ------------------------------------------------------------ when they end

    def with_values(self, event: ev.AnyEvent) -> ev.AnyEvent:
        """Returns an event of the runner, with the last values of the attempts whose end it tells."""
        if isinstance(event, ev.AttemptsEnded):
            return replace(event, reports=self._completed(event.reports))
        if isinstance(event, ev.WorkerEnded) and event.worker in self._core.executors.by_id:
            refs = {attempt.ref for attempt in self._core.executors.by_id[event.worker].queue} - set(event.unread)
            gpu_uses = {ref: self._gpu_use(ref) for ref in refs}
            return replace(event, gpu_uses=gpu_uses, values={ref: self._last_values(ref, 0.0) for ref in refs})
        return event

    def _completed(self, reports: tuple[Report, ...]) -> tuple[Report, ...]:
        completed = []
        names_by_user: dict[str, set[str]] = {}  # one listing for a batch: most short tasks have reported nothing
        for report in reports:
            ref = report.job, report.task, report.attempt
            attempt, values = self._core.attempts.get(ref), _NO_VALUES
            gpu = self._gpu_use(ref) if attempt is not None and attempt.argument.cards else None
            if attempt is not None:
                user = attempt.job.template.proven_user
                if user not in names_by_user:
                    names_by_user[user] = _lines_files_in(self._spool_of(user))
                names = names_by_user[user]
                if ref in self._followed or attempt.kept or (names and report_file_name(ref) in names):
                    values = self._last_values(ref, (report.finished_at or 0.0) - (report.started_at or 0.0))
            completed.append(replace(report, values=values, gpu=gpu) if values or gpu else report)
        return tuple(completed)

    def _gpu_use(self, ref: AttemptRef) -> GpuUse | None:
        attempt = self._core.attempts.get(ref)
        if attempt is None or not (ref in self._followed or attempt.kept):
            return None
        record = self._follow(attempt, 0.0).record.gpu
        return record.total() if record is not None else None

    def _last_values(self, ref: AttemptRef, running_s: float) -> LastValues:
        self._read(ref, running_s)
        if ref not in self._followed:
            return _NO_VALUES
        record = self._finish(ref)
        return record.last_values if self.feature_level >= Capability.PROGRESS else _NO_VALUES

    def _finish(self, ref: AttemptRef) -> AttemptRecord:
        followed = self._followed.pop(ref)
        if followed.record.values or followed.record.series.cpus:
            files.save(self._runner.output.root, ref, followed.record)
            self._has_news = True  # the leader forgets its sample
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


def _measure(pids: dict[AttemptRef, list[int]]) -> dict[AttemptRef, _Use]:
    return {
        ref: _Use(boottime(), sum(map(cpu_time_of, tree)), sum(map(resident_bytes_of, tree)))
        for ref, tree in pids.items()
    }
