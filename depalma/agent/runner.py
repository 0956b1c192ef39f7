"""Runs the attempts that the core starts: as commands, or in worker processes. The monitor owns the processes."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import secrets
import signal
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from depalma.agent.core.events import (
    DROPPED_FILES,
    AnyEvent,
    AttemptsEnded,
    LocalAttempt,
    LocalJob,
    OutlivingCommand,
    Recalled,
    WorkerEnded,
    WorkerReady,
    WorkersOutdated,
)
from depalma.agent.core.outcomes import bare_report, cut_outputs_error
from depalma.agent.core.warning_text import as_warning
from depalma.agent.core.warnings import is_warned_by_sigterm
from depalma.agent.core.worker_key import WorkerKey, limits_of
from depalma.agent.directory.agent_directory import OutputFiles, cut, empty_directory, read_slice
from depalma.agent.host.host_facts import printable
from depalma.agent.inheritance import Inheritance
from depalma.agent.launch.basics import host_variables
from depalma.agent.launch.feature import Feature
from depalma.agent.launch.plan import PLANNING_ERRORS, LaunchPlan
from depalma.agent.monitor import messages as msg
from depalma.agent.monitor.channel import Message
from depalma.agent.monitor.exit_reports import COALESCE_S
from depalma.agent.monitor.messages import ProcessExit, SpawnRequest
from depalma.agent.monitor.spawner import FORK_SERVER
from depalma.agent.monitor.stray_files import scratch_in
from depalma.agent.monitor.task_limits import NOTHING, TaskLimits, encode
from depalma.agent.sandboxes.layout import inherited_variables
from depalma.agent.sandboxes.monitor_router import MonitorRouter
from depalma.agent.sandboxes.task_directories import TaskDirectories, TaskDirectory
from depalma.agent.scratch.interrupted_attempts import InterruptedAttempts
from depalma.agent.scratch.scratch_meter import ScratchDirectories, ScratchMeter
from depalma.agent.scratch.staging import name_of as name_of_attempt
from depalma.agent.workers import forkserver
from depalma.agent.workers import worker as worker_program
from depalma.agent.workers.forkserver_client import ForkServerClient, ForkServerClients
from depalma.agent.workers.orderly_exits import OrderlyExits, wait_at_agent_stop
from depalma.agent.workers.worker_handle import (
    ARGUMENT_LIMIT_BYTES,
    BadWorkerMessage,
    WorkerHandle,
)
from depalma.model import AttemptRef, JobSpec, Report
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
from depalma.model.attempts.in_task import report_file_name
from depalma.model.jobs import JOB_SLOT
from depalma.model.output.lines import SEARCHED_BYTES, exception_in
from depalma.model.protocols.agents import UNAWAITED, EndPrivateWorkers, PrivateWorkersEnded
from depalma.model.submission.typed_commands import needs_slot

log = logging.getLogger(__name__)

#: The numbers under which the monitor has the variables that processes inherit, outside and inside of sandboxes
#: and seals.
_INHERITED, _INHERITED_IN_SANDBOX = -1, -3
#: Variables that the agent may have inherited and no task may see.
_SECRET = frozenset(["DEPALMA_TOKEN", "DEPALMA_TOKEN_FILE"])
#: These say where the agent was started. Whatever enters a task's working directory sets its PWD.
_AGENT_DIRECTORIES = frozenset(["PWD", "OLDPWD"])
#: Answers that come soon after others are collected for at least this long.
_LEAST_COALESCE_S = 0.001


class CommandQueue:
    """The commands that a slot was given; the first of them runs."""

    def __init__(self, executor: int) -> None:
        self.executor = executor
        self.refs: dict[AttemptRef, None] = {}
        self.plan: LaunchPlan | None = None  #: of the last job that it was given


class RunningCommand(NamedTuple):
    """A command that the monitor was given."""

    key: int  #: the monitor's name for it
    attempt: LocalAttempt
    slot: int
    job_slot: int = 0  #: its JOB_SLOT, if it has one


def job_slot_variables(job_slot: int) -> dict[str, str]:
    """Returns the variable for `RunningCommand.job_slot`."""
    return {JOB_SLOT: str(job_slot)} if job_slot else {}


class Runner:
    """The processes of attempts. `emit` takes the events that they cause."""

    def __init__(
        self,
        root: Path,
        host: str,
        link: MonitorRouter,
        emit: Callable[[AnyEvent], None],
        output_limit_bytes: int,
        result_limit_bytes: int,
        *,
        users_only: bool = False,
        inheritance: Inheritance | None = None,
    ) -> None:
        self.root = root
        self.host = host
        self.link = link
        self.emit = emit
        self.socket_name = f"depalma-{secrets.token_hex(8)}"  #: see task_access.py
        self.output_limit_bytes = output_limit_bytes
        self.result_limit_bytes = result_limit_bytes
        self.output = OutputFiles(root)
        self.interrupted = InterruptedAttempts(root)
        self.interrupted.put_aside({each.command.ref for each in inheritance.commands} if inheritance else ())
        at_work = {each.command.template.proven_user for each in inheritance.commands} if inheritance else ()
        self.directories = TaskDirectories(root, users_only=users_only, at_work=at_work)
        self.scratch_meter = ScratchMeter(self._scratch_directories)
        self.features: Sequence[Feature] = ()  #: the driver sets them, since many need the runner themselves
        self.open_pilot: Callable[[LocalAttempt, WorkerHandle], int]  #: likewise; returns the pilot's socket
        self.commands: dict[AttemptRef, RunningCommand] = {}
        #: The keys of the commands that the next agent would take over, also of those that have ended and upload.
        self._outliving: dict[AttemptRef, int] = {}
        self.queues: dict[int, CommandQueue] = {}  #: by slot
        self.workers: dict[int, WorkerHandle] = {}
        self._exits = OrderlyExits(link, root)
        self.fork_servers = ForkServerClients(link, self._start_fork_server, self._spawn_worker)
        self._by_key: dict[int, AttemptRef | WorkerHandle | ForkServerClient] = {}  #: what runs under a monitor's key
        self._next_key = 1
        self._argument_files: dict[AttemptRef, str] = {}  #: arguments too large for a message
        self._known_environments: set[int] = set()
        self._read_s = 0.0  #: when answers were read last
        self._unread: list[WorkerHandle] = []  #: workers whose answers are collected
        self._reading: asyncio.TimerHandle | None = None  #: reads these, when the first of them must be
        for name in ("blobs/out", "blobs/cache", "code/trees/0"):
            (root / name).mkdir(mode=0o700, parents=True, exist_ok=True)
        empty_directory(root / "blobs/out")
        if inheritance is None:
            for name in ("spool", "scratch", "trash"):
                empty_directory(root / name)
        else:
            self.socket_name = inheritance.notes.socket_name

    def _new_key(self, owner: AttemptRef | WorkerHandle | ForkServerClient) -> int:
        key = self._next_key
        self._next_key += 1
        self._by_key[key] = owner
        return key

    def plan(self, job: LocalJob, slot: str, last: LaunchPlan | None = None) -> LaunchPlan:
        """Returns the plan of a job on a slot; the slot's `last` one if it fits. Errors: `PLANNING_ERRORS`."""
        if last is not None and last.job is job:
            return last
        plan = LaunchPlan(job, self.directories.of(job.template.proven_user).path, slot, scratch_in(slot))
        for feature in self.features:
            feature.add_to(plan)
        return plan

    def inherited_environment(self, plan: LaunchPlan) -> int:
        """Returns the number under which the monitor stores the variables that a job's processes inherit.

        On first use they are sent to the monitor, without the agent's token.
        """
        number = _INHERITED_IN_SANDBOX if plan.inherits_little else _INHERITED
        if number not in self._known_environments:
            passed_on = inherited_variables() if plan.inherits_little else os.environ
            whole = {name: value for name, value in passed_on.items() if name not in _SECRET | _AGENT_DIRECTORIES}
            whole |= host_variables(self.root, self.host)
            self.link.send(msg.Environment(number, {os.fsencode(name): os.fsencode(whole[name]) for name in whole}))
            self._known_environments.add(number)
        return number

    # ------------------------------------------------------------ commands

    def launch(self, executor: int, slot: int, attempts: tuple[LocalAttempt, ...]) -> None:
        """Hands commands to a slot, to run one after the other; their ends come as events."""
        queue = self.queues.setdefault(slot, CommandQueue(executor))
        queue.executor = executor
        for attempt in attempts:
            job, user = attempt.job, attempt.job.template.proven_user
            try:
                directory = self.directories.prepare(user)
                directory.hand_over(attempt)
                stdin = stdin_of(job.spec, directory.blob)
                plan = queue.plan = self.plan(job, str(slot), queue.plan)
                job_slot = self._job_slot(job, slot) if needs_slot(job.spec) else 0
                process = plan.command(attempt, job_slot_variables(job_slot))
                argv, variables = process.encoded_argv, process.encoded_variables
            except PLANNING_ERRORS as error:
                self._fail(attempt, f"the command cannot be started: {error}")
                continue
            key = self._new_key(attempt.ref)
            queue.refs[attempt.ref] = None
            self.commands[attempt.ref] = RunningCommand(key, attempt, slot, job_slot)
            files = (self._target(job.spec.stdout, attempt, ".out"), self._target(job.spec.stderr, attempt, ".err"))
            limits = encode(limits_of(job.spec))
            inputs, keep_scratch = _staging_paths(plan, attempt)
            request = SpawnRequest(
                key,
                argv,
                self.inherited_environment(plan),
                variables,
                process.cwd,
                files,
                slot,
                limits,
                inputs,
                keep_scratch,
                stdin,
                user=user,
                report_file=f"{directory.path}/spool/{report_file_name(attempt.ref)}",
            )
            self.link.send(request)

    def let_outlive(self, command: OutlivingCommand) -> None:
        """Tells the monitor that a command is to go on if this agent ends, with a description for the next agent."""
        running = self.commands.get(command.ref)
        if running is not None:
            self._outliving[command.ref] = running.key
            self.link.send(
                msg.LetOutlive(running.key, (command.ref, running.job_slot, msgspec.msgpack.encode(command)))
            )

    def release(self, ref: AttemptRef) -> None:
        """Tells the monitor that no further agent has to take a command over."""
        self._outliving.pop(ref, None)
        self.link.send(msg.Release(ref))

    def take_over(self, inheritance: Inheritance, attempts: Mapping[AttemptRef, LocalAttempt]) -> None:
        """Registers the running commands of an earlier agent under their old monitor keys and slots.

        Commands that the core has not put into `attempts` are skipped.
        """
        for key, _, job_slot, command in inheritance.commands:
            self._next_key = max(self._next_key, key + 1)
            attempt = attempts.get(command.ref)
            if attempt is not None:
                self._by_key[key] = attempt.ref
                self._outliving[attempt.ref] = key
                self.commands[attempt.ref] = RunningCommand(key, attempt, command.slot, job_slot)
                self.queues.setdefault(command.slot, CommandQueue(attempt.executor)).refs[attempt.ref] = None

    def renew(self, until_s: float, longer: Mapping[AttemptRef, float]) -> None:
        """Tells the monitor the end of the host's lease, and of the longer ones, each for its process."""
        by_key = {self.commands[ref].key: longer[ref] for ref in longer if ref in self.commands}
        by_key |= {self._outliving[ref]: longer[ref] for ref in longer if ref in self._outliving}
        for handle in self.workers.values():
            running = next(iter(handle.sent), None)
            if running is not None and running in longer:
                by_key[handle.key] = longer[running]
        self.link.renew(until_s, max(longer.values(), default=0.0), by_key)

    def _job_slot(self, job: LocalJob, slot: int) -> int:
        """Returns the JOB_SLOT of a command: the number that its job has on this slot, or else the lowest free one."""
        numbers = {command.slot: command.job_slot for ref, command in self.commands.items() if ref[0] == job.id}
        return numbers.get(slot) or min(set(range(1, len(numbers) + 2)) - set(numbers.values()))

    def _target(self, wanted: str, attempt: LocalAttempt, ending: str) -> str:
        """Returns where a command's output stream goes: the agent's file, or `>` and the user's own file."""
        job, task, count = attempt.ref
        if not wanted:
            return f"{self.directories.of(attempt.job.template.proven_user).path}/output/{job}/{task}.{count}{ending}"
        return ">" + wanted.replace("%j", str(job)).replace("%t", str(task)).replace("%a", str(count))

    def stop_command(self, ref: AttemptRef, grace_s: float) -> None:
        """Sends SIGTERM to a command and all that it started, and SIGKILL after the grace time."""
        if ref in self.commands:
            self._kill(self.commands[ref].key, grace_s, [self.commands[ref].attempt])

    def _kill(self, key: int, grace_s: float, attempts: Iterable[LocalAttempt]) -> None:
        """Has the monitor end a process. Its SIGTERM goes only to handlers if that is the warning of these attempts."""
        is_warned = any(map(is_warned_by_sigterm, attempts))
        self.link.send(msg.WarnAndKill(key, grace_s) if is_warned else msg.Kill(key, grace_s))

    def _command_ended(self, ref: AttemptRef, end: ProcessExit) -> Report:
        """Collects the files of an ended command, and turns its exit into a report."""
        command = self.commands.pop(ref)
        self.queues[command.slot].refs.pop(ref, None)
        user = command.attempt.job.template.proven_user
        self.directories.of(user).collect(ref, "", wrote=end.wrote, left_files=end.left_files)
        if end.warning:
            command.attempt.warnings[DROPPED_FILES] = as_warning(end.warning)
        code, error = os.waitstatus_to_exitcode(end.status), printable(end.error)
        outcome = "failed" if code or end.error_code else "succeeded"
        exception = None
        if code and not (end.error_code or error):
            exception = self._printed_exception(ref) if code > 0 else ""
            status = f"exit code {code}" if code > 0 else f"killed by {signal_name(-code)}"
            error = f"{status}: {exception}" if exception else status
        exit_code, number = (None, -code) if code < 0 else (code, None)
        # These are a shell's codes for a program that cannot be started. If a shell has run, the words are its own.
        has_run = end.wrote or end.error_code or end.has_skipped_command
        is_sealed_out = code == 126 and command.attempt.job.spec.reuse  # No other host would do better.
        was_not_started = code in (126, 127) and end.error and not (has_run or is_sealed_out)
        fault = Fault(faults.NOT_STARTED) if was_not_started else None
        directory = self.scratch_meter.report(ref, left_files=end.left_files, in_submit_dir=end.in_submit_dir)
        command.attempt.loss = printable(end.loss or cut_outputs_error(end.cut_files, command.attempt.outputs))
        if end.left_running and outcome == "succeeded" and not command.attempt.loss:  # It is a fact for `show`.
            note = printable(f"processes that it left running were killed: {', '.join(end.left_running[:5])}")
            error = f"{note}; {error}" if error else note
        command.attempt.was_terminated = end.was_terminated
        if not end.error_code:  # A time limit also has to end output that hangs after the exit.
            command.attempt.exited_ago_s = time.time() - end.ended_at
        report = replace(bare_report(command.attempt, outcome, error), exit_code=exit_code, signal=number, fault=fault)
        report = replace(report, started_at=end.started_at, finished_at=end.ended_at, usage=end.usage)
        return replace(report, error_code=end.error_code, exception=exception, directory=directory)

    def _printed_exception(self, ref: AttemptRef) -> str:
        """Returns the exception that a command has printed last; empty if there is none."""
        try:
            stderr, _ = read_slice(self.output.final(*ref, "stderr"), -SEARCHED_BYTES, SEARCHED_BYTES)
        except OSError:  # The upload of the output reports this.
            stderr = b""
        return exception_in(stderr.decode(errors="replace"))

    def _fail(self, attempt: LocalAttempt, problem: str) -> None:
        """Reports an attempt as failed because it could not be started."""
        now, report = time.time(), bare_report(attempt, "failed", printable(problem))
        self.emit(AttemptsEnded((replace(report, started_at=now, finished_at=now, fault=Fault(faults.NOT_STARTED)),)))

    def _with_tail(self, report: Report) -> Report:
        tail = self.output.short_tail((report.job, report.task, report.attempt))
        return replace(report, tail=tail)

    # ------------------------------------------------------------ workers

    def start_worker(self, number: int, worker_key: WorkerKey, job: LocalJob, code_digest: str) -> None:
        """Starts a worker process by the plan of its first job, and under its limits unless it forks its tasks."""
        handle = self.workers[number] = WorkerHandle(number, worker_key, code_digest)
        handle.key = self._new_key(handle)
        self._exits.records.started(handle)
        # Workers are numbered anew after a cut-off, so an earlier one may have left files under this number.
        self.directories.of(worker_key.proven_user).collect_slot(f"w{number}")
        self.output.salvage(f"w{number}", None, self.root / "trash" / f"old.{handle.key}")
        asyncio.get_running_loop().add_reader(handle.near, self._readable, handle)
        try:
            self.directories.prepare(worker_key.proven_user)
            handle.spool_stem = str(self.spool_of(handle))
            plan = handle.plan = self.plan(job, f"w{number}")
            limits = encode(self._limits_of_worker(worker_key))
            if limits or plan.has_own_root or job.spec.reuse:  # A fork has the limits, root and seal of its server.
                self._spawn_worker(handle, limits)
            else:
                self.fork_servers.fork(handle)
        except PLANNING_ERRORS as error:
            self.link.send(SpawnRequest(handle.key, [], _INHERITED, {}, "", ("", ""), refusal=str(error)))

    def _limits_of_worker(self, key: WorkerKey) -> TaskLimits:
        """Returns the limits that the monitor applies to a worker. An isolated one applies them to each task."""
        return NOTHING if key.isolated else key.limits

    def _spawn_worker(self, handle: WorkerHandle, limits: tuple[object, ...] = ()) -> None:
        """Starts a worker without a fork server."""
        assert handle.plan is not None
        request = self._python_request(handle.key, handle.plan, worker_program.__file__, str(handle.number))
        spool = f">{handle.plan.directory}/spool/w{handle.number}"
        request = request._replace(outputs=(f"{spool}.out", f"{spool}.err"), limits=limits)
        self.link.send(request, handle.descriptor_for_child())

    def replace_workers_in(self, environment: str) -> None:
        """Has the workers of an environment replaced, because its files go away."""
        if outdated := {number for number, handle in self.workers.items() if handle.worker_key.python == environment}:
            self.emit(WorkersOutdated(frozenset(outdated)))

    def _start_fork_server(self, server: ForkServerClient) -> None:
        assert server.plan is not None
        server.key = self._new_key(server)
        request = self._python_request(server.key, server.plan, forkserver.__file__)
        self.link.send(request._replace(slot=FORK_SERVER), os.dup(server.far.fileno()))

    def _python_request(self, key: int, plan: LaunchPlan, program: str, *own_arguments: str) -> SpawnRequest:
        """Returns what starts a worker or a fork server. Errors: `PLANNING_ERRORS`."""
        sizes = str(self.output_limit_bytes), str(self.result_limit_bytes)
        process = plan.worker(program, plan.directory, *own_arguments, plan.code_directory, *sizes)
        argv, variables, inherited = (
            process.encoded_argv,
            process.encoded_variables,
            self.inherited_environment(plan),
        )
        return SpawnRequest(key, argv, inherited, variables, process.cwd, ("", ""), has_descriptor=True, user=plan.user)

    def send_tasks(self, number: int, attempts: tuple[LocalAttempt, ...]) -> None:
        """Hands attempts to a worker; those that do not fit are recalled at once."""
        handle, slot = self.workers[number], f"w{number}"
        directory = self.directories.of(handle.worker_key.proven_user)
        for position, attempt in enumerate(attempts):
            job = attempt.job
            message: Message | None = None
            try:
                plan = handle.plan = self.plan(job, slot, handle.plan)
                if job.key not in handle.jobs:
                    pickled = job.spec.function_pickle
                    path = directory.blob(pickled.digest) if pickled is not None and pickled.digest else ""
                    message = handle.job_message(plan, path, directory.given)
                variables = plan.variables_of(attempt)
                argument = self._argument(attempt, directory)
                directory.hand_over(attempt)
                sockets = (self.open_pilot(attempt, handle),) if job.spec.pilots_of else ()
            except PLANNING_ERRORS as error:
                self._fail(attempt, f"it cannot be handed to a worker: {error}")
                continue
            if not handle.send(attempt, (*argument, *_staging_paths(plan, attempt)), variables, message, sockets):
                self.emit(Recalled(number, tuple(attempt.ref for attempt in attempts[position:]), full=True))
                return

    def _argument(self, attempt: LocalAttempt, directory: TaskDirectory) -> tuple[bytes | None, str, int]:
        """Returns where a worker finds an attempt's argument: its bytes, or a file and its item number (-1 = all).

        An argument that is too large for a message is written to a file first.
        """
        given = attempt.argument
        if given.argument_blob:
            return None, directory.blob(given.argument_blob), given.argument_item
        if given.argument is not None and len(given.argument) > ARGUMENT_LIMIT_BYTES:
            path = self._argument_files[attempt.ref] = f"{directory.given}/{'.'.join(map(str, attempt.ref))}"
            Path(path).write_bytes(given.argument)
            return None, path, -1
        return given.argument, "", -1

    def _drop_argument(self, ref: AttemptRef) -> None:
        """Removes the file that held an attempt's large argument, if there is one."""
        path = self._argument_files.pop(ref, None)
        if path is not None:
            with contextlib.suppress(OSError):  # a read-only disk
                os.unlink(path)

    def recall(self, number: int) -> None:
        """Takes back the unstarted attempts of an executor: a slot's queue of commands, or a worker.

        The core gets them as `Recalled`: at once from a worker, and for commands when the monitor has answered.
        """
        for slot, queue in self.queues.items():
            if queue.executor == number:
                self.link.send(msg.Recall(number, slot))
                return
        unread: tuple[AttemptRef, ...] = ()
        if (handle := self.workers.get(number)) is not None:
            unread = handle.recall()
            self.read_answers(handle)  # A task whose answer was put off must not count as one that has to be stopped.
        self.emit(Recalled(number, unread))

    def stop_worker(self, number: int, grace_s: float) -> None:
        """Ends a worker process and everything below it. An idle one may first exit in order."""
        handle = self.workers.get(number)
        if handle is None:
            return
        handle.stopped = True
        if handle.ready and not handle.sent and handle.plan is not None:
            self._exits.begin(handle)
        else:
            self._kill(handle.key, grace_s, handle.sent.values())

    async def let_idle_workers_exit(self) -> None:
        """Gives the idle workers a moment to exit in order, before the agent stops."""
        idle = [each for each in self.workers.values() if each.ready and not each.sent]
        if idle:
            self.emit(WorkersOutdated(frozenset(handle.number for handle in idle)))
            await wait_at_agent_stop(idle)

    async def end_private_workers(self, ask: EndPrivateWorkers) -> PrivateWorkersEnded:
        """Ends the workers of an executor, a map or a client. If the leader waits, it tells how that has gone."""
        keyed = ((handle, handle.worker_key) for handle in self.workers.values())
        handles = [handle for handle, key in keyed if (key.user, key.owner) == (ask.user, ask.name)]
        if ask.request != UNAWAITED:  # A map may go on after its client is closed.
            handles = [handle for handle in handles if handle.stopped or not handle.sent]
        self.emit(WorkersOutdated(frozenset(handle.number for handle in handles)))
        if ask.request == UNAWAITED:
            return PrivateWorkersEnded(UNAWAITED, ())
        return await self._exits.wait(ask, handles)

    def suspend(self, number: int | None, reason: str, *, resume: bool = False) -> None:
        """Suspends what runs on an executor, or (None) everything, for a reason; or takes the reason back."""
        heads = [next(iter(queue.refs)) for queue in self.queues.values() if queue.executor == number and queue.refs]
        keys = [self.commands[ref].key for ref in heads]
        handle = self.workers.get(number) if number is not None else None
        if handle is not None:
            (handle.suspended.discard if resume else handle.suspended.add)(reason)
            keys.append(handle.key)
        for key in [None] if number is None else keys:
            self.link.send((msg.Resume if resume else msg.Suspend)(key, reason))

    def _readable(self, handle: WorkerHandle) -> None:
        """Reads a worker's answers, or puts that off while it has other tasks to run or others have just been read.

        Each reading costs the masters a commit, which is more than a short task costs its worker.
        """
        loop, wait_s = asyncio.get_running_loop(), min(COALESCE_S, handle.spare_s)
        if loop.time() - self._read_s < 2 * _LEAST_COALESCE_S and not self._awaits_one_answer(handle):
            wait_s = max(wait_s, _LEAST_COALESCE_S)
        if wait_s < _LEAST_COALESCE_S:
            self._read_collected(handle)
            return
        loop.remove_reader(handle.near)
        self._unread.append(handle)
        if self._reading is None or loop.time() + wait_s < self._reading.when():
            self._cancel_reading()
            self._reading = loop.call_later(wait_s, self._read_collected)

    def _cancel_reading(self) -> None:
        if self._reading is not None:
            self._reading.cancel()
            self._reading = None

    def _awaits_one_answer(self, handle: WorkerHandle) -> bool:
        """Returns whether this worker has the only unanswered task, so that batching could gain nothing."""
        return len(handle.sent) == 1 and not any(other.sent for other in self.workers.values() if other is not handle)

    def _read_collected(self, *others: WorkerHandle) -> None:
        """Reads the answers that `_readable` has put off, and those of `others`, as one event."""
        loop = asyncio.get_running_loop()
        self._read_s = loop.time()
        self._cancel_reading()
        unread, self._unread = [handle for handle in self._unread if handle.number in self.workers], []
        for handle in unread:
            loop.add_reader(handle.near, self._readable, handle)
        self.read_answers(*unread, *others)

    def read_answers(self, *handles: WorkerHandle) -> None:
        """Reads the reports that workers have sent, and gives them to the core as ended attempts."""
        if reports := [report for handle in handles for report in self._answers(handle)]:
            self.emit(AttemptsEnded(tuple(reports)))

    def _answers(self, handle: WorkerHandle) -> list[Report]:
        """Returns the reports that a worker has sent, with their files collected.

        A worker that sends an invalid message is killed.
        """
        reports: list[Report] = []
        try:
            for report in handle.answers():
                if report is None:
                    self.emit(WorkerReady(handle.number))
                else:
                    ref = report.job, report.task, report.attempt
                    self._drop_argument(ref)
                    left = report.directory is not None
                    if ref in self.scratch_meter.peaks:
                        report = replace(report, directory=self.scratch_meter.report(ref, left_files=left))
                    if user := handle.worker_key.proven_user:
                        digest = report.result.digest if report.result is not None else ""
                        self.directories.of(user).collect(ref, digest, wrote=report.tail is not None, left_files=left)
                    reports.append(self._with_tail(report) if report.tail is not None else report)
        except BadWorkerMessage as error:
            log.warning("worker %d sent what is no answer (%s): it is killed", handle.number, error)
            self.stop_worker(handle.number, 0.0)
        if reports:
            self.call_ended(handle)
        return reports

    def call_ended(self, handle: WorkerHandle) -> None:
        """Has the monitor count a worker's processor time anew, if that has a limit."""
        if self._limits_of_worker(handle.worker_key).cpu_s:
            self.link.send(msg.CallEnded(handle.key))

    def _worker_ended(self, handle: WorkerHandle, end: ProcessExit) -> None:
        """Reads a dead worker's last answers, takes back its unread tasks, and saves the running task's files."""
        if handle.number in self.workers:
            # The core may reply by sending more tasks, so the worker is still listed. They are recalled below.
            self.read_answers(handle)
        if self.workers.pop(handle.number, None) is None:
            return
        unread = handle.recall()
        self._forget_handle(handle)
        code = os.waitstatus_to_exitcode(end.status)
        how = f"signal {-code} ({signal_name(-code)})" if code < 0 else f"exit code {code}"
        reason = printable(end.error) or f"worker process died: {how}"
        self._exits.ended(handle, reason if code else "")
        ref, task_directory = next(iter(handle.sent), None), self.directories.of(handle.worker_key.proven_user)
        if ref is not None:
            task_directory.keep_scratch(f"w{handle.number}", ref)
        task_directory.collect_slot(f"w{handle.number}")
        if not handle.ready:
            reason += self.output.last_words(f"w{handle.number}")
        directory = None
        if ref is not None:
            self._drop_argument(ref)
            for stream in ("stdout", "stderr"):
                cut(self.output.live(f"w{handle.number}", stream), self.output_limit_bytes, running=False)
            directory = self.scratch_meter.report(ref, left_files=True)
        trash = self.root / "trash" / f"w{handle.number}.{handle.key}"
        wrote = self.output.salvage(f"w{handle.number}", ref, trash)
        exit_code, number = (None, -code) if code < 0 else (code, None)
        self.emit(
            WorkerEnded(
                handle.number, unread, reason, exit_code, number, end.ended_at, wrote, end.error_code, directory
            )
        )

    def _forget_handle(self, handle: WorkerHandle) -> None:
        asyncio.get_running_loop().remove_reader(handle.near)
        handle.close()

    # ------------------------------------------------------------ from the monitor

    def recalled(self, executor: int, keys: list[int]) -> None:
        """Takes the monitor's answer to a recall: the commands with these keys have not started, and will not."""
        refs: list[AttemptRef] = []
        for key in [key for key in keys if key in self._by_key]:  # A cut-off may have cleared the keys.
            ref = self._by_key.pop(key)
            assert not isinstance(ref, WorkerHandle | ForkServerClient)
            self.queues[self.commands.pop(ref).slot].refs.pop(ref)
            refs.append(ref)
        self.emit(Recalled(executor, tuple(refs)))

    def exits(self, ended: list[ProcessExit]) -> None:
        """Handles the exits of commands, workers and fork servers. Other exits are ignored."""
        reports: list[Report] = []
        for end in ended:
            owner = self._by_key.pop(end.key, None)
            if isinstance(owner, WorkerHandle):
                self._worker_ended(owner, end)
            elif isinstance(owner, ForkServerClient):
                self.fork_servers.ended(owner)
            elif owner is not None and owner in self.commands:
                report = self._command_ended(owner, end)
                reports.append(self._with_tail(report) if end.wrote else report)
        if reports:
            self.emit(AttemptsEnded(tuple(reports)))

    def forget_all(self) -> None:
        """Forgets every process: all are dead, or about to be."""
        for handle in self.workers.values():
            self._forget_handle(handle)
        self._exits.records.all_killed()
        self.fork_servers.forget_all()
        self.directories.keep_left_output()
        self.interrupted.put_aside(())
        self._outliving.clear()
        for known in (self.workers, self.commands, self.queues, self._by_key, self._known_environments):
            known.clear()
        self._argument_files.clear()
        self._unread.clear()

    def command_slot(self, ref: AttemptRef) -> int | None:
        """Returns the slot on which a command runs, as far as is known; None if it does not run."""
        command = self.commands.get(ref)
        return command.slot if command is not None and next(iter(self.queues[command.slot].refs)) == ref else None

    def worker_of(self, ref: AttemptRef) -> WorkerHandle | None:
        """Returns the worker that runs an attempt, as far as is known."""
        return next((handle for handle in self.workers.values() if next(iter(handle.sent), None) == ref), None)

    def scratch_of(self, attempt: LocalAttempt) -> str:
        """Returns where the agent reaches the scratch directory of an attempt; empty if it does not run."""
        user = attempt.job.template.proven_user
        if (slot := self.command_slot(attempt.ref)) is not None:
            return self._scratch_paths(user, str(slot))[0]
        worker = self.workers.get(attempt.executor)
        is_running = worker is not None and next(iter(worker.sent), None) == attempt.ref
        return self._scratch_paths(user, f"w{attempt.executor}")[0] if is_running else ""

    def tell_monitor(self, ref: AttemptRef, about_key: Callable[[int], msg.ToMonitor]) -> None:
        """Sends a message about the process of an attempt, if it runs."""
        process = self.commands.get(ref) or self.worker_of(ref)
        if process is not None:
            self.link.send(about_key(process.key))

    def print_warning(self, ref: AttemptRef, text: str) -> None:
        """Adds a line to the standard error of a running attempt, wherever that goes."""
        if ref in self.commands:
            self.link.send(msg.PrintWarning(self.commands[ref].key, text))
        elif (worker := self.worker_of(ref)) is not None:
            self.read_answers(worker)  # The worker may have gone on to another task.
            if self.worker_of(ref) is worker:
                worker.add_to_stderr(f"depalma: {text}\n".encode())

    def attempt_of(self, key: int) -> AttemptRef | None:
        """Returns the attempt that runs under a key of the monitor, if any does."""
        owner = self._by_key.get(key)
        if isinstance(owner, WorkerHandle):
            return next(iter(owner.sent), None)
        return None if isinstance(owner, ForkServerClient) else owner

    def cut_output(self) -> None:
        """Shortens the output of running attempts that is over the limit."""
        running = [(next(iter(queue.refs)), self.spool_of(slot)) for slot, queue in self.queues.items() if queue.refs]
        running += [(next(iter(handle.sent)), self.spool_of(handle)) for handle in self.workers.values() if handle.sent]
        self.output.cut(running, self.output_limit_bytes)

    def _scratch_directories(self) -> ScratchDirectories:
        """Returns the scratch directory of each running attempt, as the agent reaches it and as the task sees it."""
        heads = [self.commands[next(iter(queue.refs))] for queue in self.queues.values() if queue.refs]
        running = [(one.attempt.ref, one.attempt.job.template.proven_user, str(one.slot)) for one in heads]
        busy = [handle for handle in self.workers.values() if handle.sent]
        running += [(next(iter(one.sent)), one.worker_key.proven_user, f"w{one.number}") for one in busy]
        return {ref: self._scratch_paths(user, slot) for ref, user, slot in running}

    def _scratch_paths(self, user: str, slot: str) -> tuple[str, str]:
        directory, place = self.directories.of(user), scratch_in(slot)
        return f"{directory.scratch}/{place}", f"{directory.path}/scratch/{place}"

    def spool_of(self, running: int | WorkerHandle) -> Path:
        """Returns the path of the spool files of a worker, or of the command on a slot, without their ending."""
        if isinstance(running, WorkerHandle):
            return self.directories.of(running.worker_key.proven_user).spool / f"w{running.number}"
        command = self.commands[next(iter(self.queues[running].refs))]
        return self.directories.of(command.attempt.job.template.proven_user).spool / str(running)


def _staging_paths(plan: LaunchPlan, attempt: LocalAttempt) -> tuple[str, str]:
    """Returns the directory of an attempt's inputs, if any, and where its scratch directory goes unless it is empty."""
    directory = f"{plan.directory}/staged/{name_of_attempt(attempt.ref)}"
    return directory if plan.has_staged_files else "", f"{directory}.done"


def stdin_of(spec: JobSpec, blob_path: Callable[[str], str]) -> bytes | str | None:
    """Returns what the commands of a job read: the bytes, or the file with them; empty = nothing, None = not sent."""
    given = spec.stdin
    if given is None:
        return None if spec.unreadable_stdin else b""
    return blob_path(given.digest) if given.digest else given.inline


def signal_name(number: int) -> str:
    """Returns `SIGSEGV` for 11."""
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"
