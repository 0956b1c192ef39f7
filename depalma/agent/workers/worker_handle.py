"""The agent's end of a worker process: it sends tasks, reads answers, and takes back what was not read."""

from __future__ import annotations

import asyncio
import contextlib
import marshal
import os
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from depalma.agent.core.events import DROPPED_FILES, LocalAttempt
from depalma.agent.core.warning_text import as_warning
from depalma.agent.core.worker_key import WorkerKey
from depalma.agent.host.host_facts import printable
from depalma.agent.launch.plan import LaunchPlan
from depalma.agent.workers.messages import MESSAGE_BYTES, Outcome, WorkerTask
from depalma.agent.workers.output_pipes import SUFFIXES
from depalma.agent.workers.output_reader import OutputReader
from depalma.model import AttemptRef, Payload, Report
from depalma.model.attempts.kept_workers import exit_limit_s
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.output.tail import OutputTail

_BUFFER_BYTES = 1024 * 1024
#: Where answers are read to: `recv` may map and unmap so much for each.
_ANSWER = memoryview(bytearray(MESSAGE_BYTES))
#: Jobs that a worker surely remembers; others are sent again.
_JOBS = 32
#: Larger arguments go through a file: several messages must fit the buffer of the socket.
ARGUMENT_LIMIT_BYTES = 32_768
#: The warnings of an attempt become part of the replicated state.
_MOST_WARNINGS = 8


class BadWorkerMessage(Exception):
    """The worker sent something that is no answer: a task must have written to its socket."""


class WorkerHandle:
    """One worker. The worker's end of the socket pair stays open here too, so that unread messages can be read back."""

    def __init__(self, number: int, worker_key: WorkerKey, code_digest: str) -> None:
        self.number = number
        self.worker_key = worker_key
        self.code_digest = code_digest
        self.plan: LaunchPlan | None = None  #: of the last job that it was given
        self.ready = False
        self.stopped = False  #: it was told to end, maybe before it began
        self.is_exiting = False  #: it was told to exit in order
        self.is_hurried = False  #: a `shutdown` or `close` waits for that
        self.was_killed_in_exit = False
        self.is_gone = asyncio.Event()
        self.exit_problem = ""  #: why it has not ended with exit code 0
        self.suspended: set[str] = set()  #: the reasons, maybe from before the monitor knew it
        self.key = 0  #: the monitor's name for it
        self.jobs: dict[int, None] = {}  #: the last few jobs that it was told about
        self.sent: dict[AttemptRef, LocalAttempt] = {}  #: sent and not answered, oldest first
        self._task_s = 0.0  #: how long its last task took
        self.spool_stem = ""  #: the path of its spool files without their ending; set before the process starts
        self._output_readers: list[OutputReader] = []
        self._job_files: set[Path] = set()
        self.near, self.far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.near.setblocking(False)
        for end in (self.near, self.far):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)

    @property
    def spare_s(self) -> float:
        """How long its first answer may stay unread: about until half of the tasks behind that one have ended."""
        return max(0, len(self.sent) - 1) // 2 * self._task_s

    def descriptor_for_child(self) -> int:
        """Returns a descriptor of the worker's end, to be given away."""
        return os.dup(self.far.fileno())

    def job_message(self, plan: LaunchPlan, function_path: str, directory: Path) -> tuple[Any, ...]:
        """Returns the arguments of a `WorkerJob`; if the first is large, a file in `directory` stands for it."""
        spec = plan.spec
        inline = spec.function_pickle.inline if spec.function_pickle is not None else b""
        limits = (tuple(self.worker_key.limits), exit_limit_s(spec)) if self.worker_key.isolated else ()
        settings = plan.job_variables, plan.cwd, limits, spec.log_levels or {}, spec.unset_env
        shared = (plan.job.key, spec.function, inline, function_path, *settings)
        has_one_task = spec.count == 1 and not spec.open
        rest = self.worker_key.user_code, has_one_task, spec.outputs, spec.preload
        data = marshal.dumps(shared)
        if len(data) <= ARGUMENT_LIMIT_BYTES:
            return shared, rest
        path = directory / f"job.{plan.job.key}.{plan.slot}"  # The variables name this worker's directories.
        if path not in self._job_files:
            path.write_bytes(data)
            self._job_files.add(path)
        return str(path), rest

    def send(
        self,
        attempt: LocalAttempt,
        argument: tuple[bytes | None, str, int, str, str],
        variables: dict[str, str],
        job: tuple[Any, ...] | None,
        sockets: Sequence[int] = (),
    ) -> bool:
        """Sends one attempt, with its job if the worker does not know it. Returns whether there was room.

        `sockets` has that of a pilot, which is closed here.
        """
        value, path, item, inputs, keep_scratch = argument
        task = WorkerTask(
            *attempt.ref,
            attempt.argument.fence,
            value,
            path,
            item,
            inputs,
            keep_scratch,
            variables,
            attempt.job.key,
            attempt.argument.source_results,
        )
        try:
            if sockets:
                socket.send_fds(self.near, [marshal.dumps((tuple(task), job))], sockets)
            else:
                self.near.send(marshal.dumps((tuple(task), job)))
        except BlockingIOError:
            return False
        finally:
            for descriptor in sockets:
                os.close(descriptor)
        if job is not None:
            self.jobs[attempt.job.key] = None
            if len(self.jobs) > _JOBS:
                del self.jobs[next(iter(self.jobs))]
        self.sent[attempt.ref] = attempt
        return True

    def recall(self) -> tuple[AttemptRef, ...]:
        """Takes back every attempt that the worker has not read, and returns them in order."""
        refs: list[AttemptRef] = []
        with contextlib.suppress(BlockingIOError):
            while data := self.far.recv(MESSAGE_BYTES, socket.MSG_DONTWAIT):
                fields, job = marshal.loads(data)
                task = WorkerTask(*fields)
                if job is not None:
                    self.jobs.pop(task.job_key, None)
                refs.append((task.job, task.task, task.attempt))
                self.sent.pop(refs[-1], None)
        return tuple(refs)

    def answers(self) -> Iterator[Report | None]:
        """Yields the reports that the worker has sent, and None once when it is ready. Errors: BadWorkerMessage."""
        while True:
            try:
                if not self.ready:
                    self._receive_ready()
                    yield None
                report = self._take(marshal.loads(_ANSWER[: self.near.recv_into(_ANSWER)]))
            except BlockingIOError:
                return
            except (OSError, ValueError, EOFError, TypeError, LookupError) as error:
                raise BadWorkerMessage(str(error)) from error
            if report is not None:
                yield report

    def _receive_ready(self) -> None:
        """Reads the first message, which brings the pipes of the worker's stdout and stderr, and its loss pipe."""
        _, pipes, _, _ = socket.recv_fds(self.near, MESSAGE_BYTES, len(SUFFIXES) + 1)
        try:
            *streams, loss_pipe = pipes
            for pipe, suffix in zip(streams, SUFFIXES.values(), strict=True):
                self._output_readers.append(OutputReader(pipe, f"{self.spool_stem}.{suffix}", loss_pipe))
            stdout, stderr = self._output_readers
            stdout.other, stderr.other = stderr, stdout
        finally:
            for pipe in pipes:
                os.close(pipe)
        self.ready = True

    def _take(self, message: Any) -> Report | None:
        """Handles one message, and returns the report if it is one."""
        match message:
            case ("ended", ref, fields, *details):
                outcome = naming_preparation(Outcome(*fields), self.sent[ref])
                report = self._report(ref, outcome, *details)
                self.sent[ref].system_exit = None if outcome.system_exit is None else int(outcome.system_exit)
                del self.sent[ref]  # This fails if it answers for the task of another worker.
                if self.stopped and not self.sent:
                    # The task has handled SIGTERM. The worker ends when it reads the end of the stream, instead of
                    # keeping its slot for the rest of the grace time.
                    self.let_exit()
                return report
            case ("dropped", ref, str(warning)):
                self.sent[ref].warnings[DROPPED_FILES] = as_warning(warning)
            case ("loss", ref, str(error)):
                self.sent[ref].loss = as_warning(error)
            case ("warning", ref, str(warning)):
                text = as_warning(warning)
                if len(self.sent[ref].warnings) < _MOST_WARNINGS:
                    self.sent[ref].warnings[text] = text
            case ("failed_handler", str(exception)):
                self.exit_problem = self.exit_problem or as_warning(f"one has raised {exception}")
            case ("preparing", ref, str(name)):
                self.sent[ref].preparation = printable(name)
            case _:
                raise ValueError("a message of an unknown kind")
        return None

    def _report(
        self,
        ref: AttemptRef,
        outcome: Outcome,
        usage: tuple[float, int] | None,
        started_at: float,
        finished_at: float,
        wrote: bool,
        left_files: bool,
    ) -> Report:
        """Turns a worker's answer into a report. Errors: ValueError if the name of its result file is no digest."""
        if outcome.digest and len(bytes.fromhex(outcome.digest)) != 32:  # It becomes the name of a file.
            raise ValueError("that is no SHA-256")
        result, self._task_s = None, finished_at - started_at
        if outcome.inline is not None or outcome.digest:
            result = Payload(inline=outcome.inline or b"", digest=outcome.digest, size_bytes=outcome.size_bytes)
        return Report(
            *ref,
            outcome="failed" if outcome.error else "succeeded",
            exit_code=outcome.exit_code if outcome.error else 0,
            signal=outcome.signal,
            error=outcome.error,
            result=result,
            started_at=started_at,
            finished_at=finished_at,
            code_index=self.worker_key.code_index,
            code_digest=self.code_digest,
            error_code=outcome.error_code,
            tail=OutputTail() if wrote else None,
            usage=usage,
            directory=DirectoryReport(is_due=True) if left_files else None,
        )

    def let_exit(self) -> None:
        """Closes the sending side of the socket, so that the worker exits when it next reads."""
        self.near.shutdown(socket.SHUT_WR)

    def add_to_stderr(self, line: bytes) -> None:
        """Adds a line to the standard error of a worker that is ready."""
        _, stderr = self._output_readers
        stderr.insert(line)

    def close(self) -> None:
        """Saves the last output of the worker, and closes both ends of its socket."""
        while self._output_readers:
            self._output_readers.pop().close()
        while self._job_files:
            with contextlib.suppress(OSError):  # a read-only disk
                self._job_files.pop().unlink()
        self.near.close()
        self.far.close()
        self.is_gone.set()


def naming_preparation(outcome: Outcome, attempt: LocalAttempt) -> Outcome:
    """Adds to an error that the initializer was running, as when the process of an isolated task has died in it."""
    if not (attempt.preparation and outcome.error):
        return outcome
    return outcome._replace(error=f"{outcome.error}, while {attempt.preparation} was running")
