"""Answers the leader's questions about processes of tasks, their output and files, recent load, installed modules."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from urllib.parse import unquote_to_bytes

import msgspec

from depalma.agent.core.agent_core import AgentCore
from depalma.agent.gpus.watch import with_gpu_use
from depalma.agent.host.host_facts import ProcessTable, printable
from depalma.agent.host.load_meter import LoadMeter
from depalma.agent.leftovers import leftover_files, live_files
from depalma.agent.monitor import messages as msg
from depalma.agent.monitor.output_limit import beginning_bytes
from depalma.agent.monitor_link import MonitorLink
from depalma.agent.output.saved_output import SavedOutput, search_output
from depalma.agent.runner import Runner
from depalma.agent.sampler import Sampler
from depalma.agent.scratch.staging import StagingDirectory
from depalma.model.data.working_directory import (
    FILE_UNREADABLE,
    FILES_REMOVED,
    LEFT_BYTES,
    LEFT_INDEX,
    LIVE_FILE,
    LIVE_INDEX,
)
from depalma.model.protocols.agents import (
    Answer,
    AskInstalled,
    AskLoadHistory,
    AskOutput,
    AskProcesses,
    EndPrivateWorkers,
    Installed,
    LoadHistoryAnswer,
    Output,
    Processes,
)
from depalma.shipping.installed_modules import installed_among

_OUTPUT_BYTES = 1024 * 1024
_NO_FILES = b"[]"
_LIVE = (LIVE_INDEX, LIVE_FILE)


class LeaderQueries:
    """Answers questions through `send`."""

    def __init__(
        self,
        host: str,
        runner: Runner,
        link: MonitorLink,
        core: AgentCore,
        meter: LoadMeter,
        staging: StagingDirectory,
        send: Callable[[Answer], None],
    ) -> None:
        self._runner = runner
        self._link = link
        self._core = core
        self._meter = meter
        self._staging = staging
        self._send = send
        self._processes = ProcessTable(host)
        self._unsure: dict[int, tuple[AskOutput, Output]] = {}  #: by the ping whose answer makes it certain
        self._pings = 0
        # Threads of the loop's own pool may all be busy with large files.
        self._thread = ThreadPoolExecutor(1, "ps")
        self._files_thread = ThreadPoolExecutor(1, "files")

    def ask(self, frame: AskLoadHistory | AskInstalled | AskOutput) -> None:
        """Answers a question for the load history, installed modules, or an attempt's output or files."""
        if isinstance(frame, AskLoadHistory):
            self._send(LoadHistoryAnswer(frame.request, self._meter.history(frame.last_s)))
        elif isinstance(frame, AskInstalled):
            loop, environments = asyncio.get_running_loop(), self._runner.root / "code" / "envs"
            looking = loop.run_in_executor(self._thread, installed_among, frame.modules, environments)
            looking.add_done_callback(lambda done: self._send(Installed(frame.request, done.result())))
        elif frame.stream in (LEFT_INDEX, LEFT_BYTES):
            self._read_files(partial(self._read_left_files, frame), self._send)
        else:
            self._answer_output(frame)

    async def answer_processes(self, ask: AskProcesses, sampler: Sampler) -> None:
        """Answers a question for processes. Only the monitor knows those of tasks."""
        try:
            found = await sampler.processes()
        except TimeoutError:
            return  # The leader has stopped waiting.
        tasks = [(f"{job}.{task}", pids.all) for (job, task, _), pids in found.items() if ask.job in (None, job)]
        views = await asyncio.get_running_loop().run_in_executor(self._thread, self._processes.look, tasks)
        views = [with_gpu_use(view, self._meter.gpus.readings) for view in views]
        suspended = self._core.suspended_tasks()
        told = [msgspec.structs.replace(view, suspended=suspended.get(view.task, "")) for view in views]
        self._send(Processes(ask.request, tuple(told)))

    async def end_private_workers(self, ask: EndPrivateWorkers) -> None:
        """Ends the workers of an executor, a map or a client, and answers; if the leader waits, when they are gone."""
        self._send(await self._runner.end_private_workers(ask))

    def _answer_output(self, ask: AskOutput) -> None:
        """Reads output, or the files of a running attempt.

        A running attempt writes into the spools and the directory of its slot or worker, which the next task gets at
        once. So what was read there counts only if it is certain that the attempt had not ended by then.
        """
        ref = (ask.job, ask.task, ask.attempt)
        runner = self._runner
        slot, worker = runner.command_slot(ref), runner.worker_of(ref)

        def of_command(answer: Output) -> None:
            """Holds the answer back until the reply to a ping shows whether the command still ran (`confirm`)."""
            self._pings += 1
            self._unsure[self._pings] = ask, answer
            self._link.send(msg.Ping(self._pings))
            self._link.flush()

        def of_worker(answer: Output) -> None:
            if worker is not None and runner.worker_of(ref) is worker:
                runner.read_answers(worker)
            self._send_if(runner.worker_of(ref) is worker, ask, answer)

        if slot is not None:
            self._read(ask, runner.spool_of(slot), of_command, running=True)
        elif worker is not None:
            self._read(ask, runner.spool_of(worker), of_worker, running=True)
        else:
            self._send_saved(ask)

    def confirm(self, ping: int) -> None:
        """Sends an answer that was read from a running command's slot, now that the monitor has answered the ping.

        The monitor reports all earlier exits first. If the command has ended, its saved output is read instead.
        """
        if ping in self._unsure:
            ask, answer = self._unsure.pop(ping)
            self._send_if(self._runner.command_slot((ask.job, ask.task, ask.attempt)) is not None, ask, answer)

    def _send_if(self, still_runs: bool, ask: AskOutput, answer: Output) -> None:
        """Sends an answer that was read from an attempt's slot, or the saved output if the attempt has ended meanwhile.

        After the end, the slot's files may already be those of the next task.
        """
        if still_runs:
            self._send(answer)
        else:
            self._send_saved(ask)

    def _send_saved(self, ask: AskOutput) -> None:
        """Answers from the saved output or files of an attempt that does not run."""
        output = self._runner.output
        if ask.stream.startswith(_LIVE):
            self._send_unstored_files(ask)
            return

        def send(answer: Output) -> None:
            gone = output.gone.get(ask.job) if answer.ended and not answer.size_bytes else None
            self._send(msgspec.structs.replace(answer, error=f"it is no longer kept: {gone}") if gone else answer)

        self._read(ask, output.final_stem((ask.job, ask.task, ask.attempt)), send, running=False)

    def _send_unstored_files(self, ask: AskOutput) -> None:
        """Answers from the files of an ended attempt whose upload waits for room in the store.

        The files are removed when that wait ends, so the answer is sent only if the attempt still waits afterwards.
        """
        attempt = self._core.attempts.get((ask.job, ask.task, ask.attempt))
        ask_again = Output(ask.request, b"", 0, ended=True, error="the task is just starting or ending; ask again")
        if attempt is None or not attempt.awaits_room:
            self._send(ask_again)
            return

        def read() -> Output:
            scratch = self._staging.ended(attempt.ref)
            if ask.stream == LIVE_INDEX and not os.path.lexists(scratch):  # A function has only returned a value.
                return Output(ask.request, _NO_FILES, len(_NO_FILES), ended=False)
            return self._read_live_files(ask, str(scratch), attempt.outputs)

        self._read_files(read, lambda answer: self._send(answer if attempt.awaits_room else ask_again))

    def _read(self, ask: AskOutput, stem: Path, then: Callable[[Output], None], *, running: bool) -> None:
        """Reads the requested output or live files and calls `then` with the answer. Slow reads run in a thread."""
        attempt = self._core.attempts.get((ask.job, ask.task, ask.attempt))
        if ask.stream.startswith(_LIVE):
            if attempt is None:
                self._send_saved(ask)
            else:
                scratch, globs = self._runner.scratch_of(attempt), attempt.outputs
                self._read_files(partial(self._read_live_files, ask, scratch, globs), then)
            return
        ended = attempt is None
        stable_bytes = beginning_bytes(self._runner.output_limit_bytes)
        read = partial(_read_output, ask, stem, stable_bytes, running=running, ended=ended)
        may_take_long = ask.search is not None or ask.count_lines or ask.stream == "both"
        if may_take_long:
            reading = asyncio.get_running_loop().run_in_executor(self._thread, read)
            reading.add_done_callback(lambda done: then(done.result()))
        else:
            then(read())

    def _read_files(self, read: Callable[[], Output], then: Callable[[Output], None]) -> None:
        reading = asyncio.get_running_loop().run_in_executor(self._files_thread, read)
        reading.add_done_callback(lambda done: then(done.result()))

    def _read_left_files(self, ask: AskOutput) -> Output:
        """Reads from the files that an ended attempt has left on this host without an upload, or their index."""
        ref = ask.job, ask.task, ask.attempt
        if ref not in self._core.attempts:  # The host may be back before its next sweep.
            self._staging.keep_interrupted(ref)
        directory = leftover_files.directory_of(self._runner.output.root, ref)
        try:
            return Output(ask.request, *leftover_files.read(directory, ask.stream, *_range_of(ask)), ended=True)
        except FileNotFoundError:
            problem = "none are kept (any more): see output_keep_days and output_keep_bytes, and the room on its disk"
            return Output(ask.request, b"", 0, ended=True, error=problem, cause=FILES_REMOVED)
        except (OSError, ValueError) as error:
            problem = f"they cannot be read: {getattr(error, 'strerror', error)}"
            return Output(ask.request, b"", 0, ended=True, error=problem)

    def _read_live_files(self, ask: AskOutput, scratch: str, globs: tuple[str, ...]) -> Output:
        """Lists an attempt's scratch directory or reads part of one file in it, as the stream's name asks."""
        try:
            if ask.stream == LIVE_INDEX:
                index = self._staging.live_index((ask.job, ask.task, ask.attempt), scratch, globs)
                return Output(ask.request, index, len(index), ended=False)
            name = os.fsdecode(unquote_to_bytes(ask.stream.removeprefix(LIVE_FILE)))
            data, status = live_files.read(scratch, name, *_range_of(ask))
            modified_ns = min(max(0, status.st_mtime_ns), 2**63 - 1)  # A task can set a time that no frame can hold.
            return Output(ask.request, data, status.st_size, ended=False, modified_ns=modified_ns)
        except OSError as error:
            is_list = ask.stream == LIVE_INDEX
            what, cause = ("they cannot be listed", "") if is_list else ("the file cannot be read", FILE_UNREADABLE)
            problem = printable(f"{what}: {error.strerror or error}")
            return Output(ask.request, b"", 0, ended=False, error=problem, cause=cause)


def _range_of(ask: AskOutput) -> tuple[int, int]:
    """Returns the offset and the number of bytes to read."""
    return max(0, ask.offset), min(max(0, ask.limit_bytes), _OUTPUT_BYTES)


def _read_output(ask: AskOutput, stem: Path, stable_bytes: int, *, running: bool, ended: bool) -> Output:
    offset, limit_bytes = _range_of(ask)
    try:
        output = SavedOutput(stem, ask.stream, stable_bytes, running=running)
        size_bytes, gap = output.size_bytes, None if running else output.gap()
        if ask.search is not None:
            hits, searched_to = search_output(output, offset, ask.search)
            return Output(ask.request, b"", size_bytes, ended, "", tuple(hits), searched_to, runs=(), gap=gap)
        piece = output.read(offset, limit_bytes)
        lines = output.lines_before(offset, (ask.job, ask.task, ask.attempt)) if ask.count_lines else None
        return Output(ask.request, piece.data, size_bytes, ended, runs=piece.runs, lines_before=lines, gap=gap)
    except OSError as error:
        return Output(ask.request, b"", 0, ended=True, error=f"output cannot be read: {error.strerror}")
