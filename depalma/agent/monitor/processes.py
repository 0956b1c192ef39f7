"""The processes of one monitor, from their start to the report of their end. Standard library only.

A task must be dead before the masters give it to another host, even if its processes fork, change their session or
clear their environment, and even if the agent is frozen. So the monitor holds the deadlines itself and is a subreaper:
every orphan becomes its child. A task's exit is reported only when its main process and all orphans attributed to it
are gone, or hang in the kernel for good. An orphan of unknown origin lives only as long as a task that it may belong
to. Relying on control groups would be simpler, but many hosts offer none, so they are only an extra.

`depalma/monitor.py` says what a monitor guarantees, and has the loop that drives this.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import time
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from depalma.agent.monitor import messages as msg
from depalma.agent.monitor import output_pipes, process_tree, sandbox, task_processes, task_signals, unsent_stdin
from depalma.agent.monitor.cgroups import ControlGroups, TaskGroup
from depalma.agent.monitor.channel import MonitorChannel
from depalma.agent.monitor.clock import boottime
from depalma.agent.monitor.deadlines import Confirmation, Deadlines
from depalma.agent.monitor.exit_reports import COALESCE_S, ExitReports
from depalma.agent.monitor.fork_exec import SpawnError
from depalma.agent.monitor.messages import (
    EXEC_REFUSED,
    EXEC_TASK_ENDED,
    LEASE_OVER,
    SENT_TERMINAL,
    STUCK,
    ExecRequest,
    ProcessExit,
    SpawnRequest,
)
from depalma.agent.monitor.orphans import Orphans, written_files
from depalma.agent.monitor.process_suspender import ProcessSuspender
from depalma.agent.monitor.sandbox_links import SandboxLink
from depalma.agent.monitor.spawner import HELPER, NO_TASKS, SANDBOX, SlotDirectories, SpawnedProcess, Spawner
from depalma.agent.monitor.spool_labels import SpoolLabels
from depalma.agent.monitor.task_limits import LOOK_S, LimitExceeded, inside, rlimits_of, shim
from depalma.agent.monitor.task_priorities import TaskPriorities, is_crowded
from depalma.agent.monitor.unkillable import UnkillableProcesses

_LOOK_S = 0.2
#: A little longer than between two pings of the agent, which wake this process anyway.
_CALM_S = 1.1
_KILL_AGAIN_S = 0.05
_KEEP_UP_S = 0.02
#: After so long with the agent's messages, ends and limits are looked at.
_BACKLOG_S = 0.2
#: One sweep spends so long on moving files out of images.
_KEEPING_S = 0.05
#: /proc may list too few children while some of them end, so the list is read again at this interval.
_SWEEP_S = 1.0
#: Children whose end is remembered in case the agent names them later.
_REMEMBERED = 256
#: A sandbox has ended by then after its lifeline was cut, unless the process around it hangs.
SANDBOX_ENDS_S = 5.0
#: Moving a process to another control group can take ten times as long as a short command: those are never moved.
_OWN_GROUP_AFTER_S = 1.0
#: How long the output of a task that was killed may take to reach a file on a server.
_RELAY_ENDS_S = 1.0
_LEASE_OVER = LimitExceeded(LEASE_OVER, "the host's lease is over")
AGENT_DIED = "agent died"


class ExecRefused(Exception):
    """Nothing is started inside the task; the words are for the user."""


class Monitor:
    """What runs, until when it may, and what is still to be told to the agent."""

    def __init__(self, channel: MonitorChannel, root: str, output_limit_bytes: int, groups: ControlGroups) -> None:
        self.channel = channel
        self.groups = groups
        self.slot_directories = SlotDirectories(root, output_limit_bytes)
        self.spool_labels = SpoolLabels(self.slot_directories.spool)
        self.spawner = Spawner(self.slot_directories, groups, lambda: self.priorities.are_lowered and is_crowded())
        self.suspender = ProcessSuspender()
        self.unkillable = UnkillableProcesses()
        self.output = self.spawner.output
        self.deadlines = Deadlines()
        self.due_s = 0.0  #: the first deadline that is not known to have been enforced; 0 = there is none
        self.outliving: dict[int, tuple[Any, ...]] = {}  #: by key, the notes of `LetOutlive`
        self.sandbox_links: dict[int, SandboxLink] = {}  #: by the key of the sandbox
        self.outside: MonitorChannel | None = None  #: in a sandbox: the other end of such a link
        self.has_agent = True
        self._watchdog_fd = -1
        self._confirmed = Confirmation()
        self.by_pid: dict[int, SpawnedProcess] = {}
        self.by_key: dict[int, SpawnedProcess] = {}
        self.orphans = Orphans(self.by_pid, self.by_key, self.unkillable, _LEASE_OVER)
        self.priorities = TaskPriorities(self.by_key.values())
        self._backlog: deque[msg.ToMonitor] = deque()
        self.identity: dict[str, Any] = {}
        self.sandbox_method = ""
        self.stopping = ""  #: why, when the agent asked for an orderly end
        self.running: dict[int, int] = {}  #: slot → key of the command on it
        self.queues: dict[int, deque[SpawnRequest]] = {}  #: slot → commands that wait for it
        self._not_adopted: dict[tuple[int, int], int] = {}  #: wait status of children that no message has named yet
        #: Main processes that have ended while others of their task use its grace time. As long as one is not reaped,
        #: its task counts as running for leases and limits, and no stranger can get the number of its process group.
        self._unreaped: set[int] = set()
        self.exits = ExitReports(self.outliving)
        #: The deadlines have changed, and `keep_up` has yet to pass the latest of them on to the sandboxes.
        self._lifelines_due = False
        self._next_sweep_s = self._next_look_s = self._next_leaves_s = self._next_keep_up_s = 0.0

    def handle(self, message: msg.ToMonitor) -> None:
        """Does what a message of the agent asks for."""
        match message:
            case SpawnRequest():
                self._spawn(message)
            case ExecRequest():
                self._exec(message)
            case msg.Adopt(key, pid, start):
                self._adopt(key, pid, start)
            case msg.Suspend() if message.key is None or message.key in self.by_key:
                self.suspender.suspend(message.key, message.reason)
            case msg.Resume():
                self.suspender.resume(message.key, message.reason, self.by_key.values())
                for slot in self.queues.keys() - self.running.keys():
                    self._start_next(slot)
            case msg.Release(attempt):
                for key in [key for key in self.exits.kept if self.outliving[key][0] == attempt]:
                    del self.outliving[key], self.exits.kept[key]
            case msg.Stop(reason, grace_s):
                self._stop(reason, grace_s)
            case _ if isinstance(message, msg.ToProcess) and message.key in self.by_key:
                self._act_on(self.by_key[message.key], message)
            case _ if isinstance(message, msg.Setting):
                self._set(message)
            case _ if isinstance(message, msg.Question):
                self._answer(message)

    def tell(self, message: msg.FromMonitor) -> None:
        """Queues a message for the agent; `flush` sends it."""
        self.channel.queue(msg.encode(message))

    def receive(self) -> None:
        """Reads the agent's messages. Renewals and routine pings count at once; the others wait for `handle_backlog`.

        No renewal passes a `KillAll`, which clears the deadlines, or another renewal.
        Errors: EOFError when the agent is gone.
        """
        for message in map(msg.decode_to_monitor, self.channel.receive()):
            if type(message) is Deadlines and {msg.KillAll, Deadlines}.isdisjoint(map(type, self._backlog)):
                self._set(message)
            elif type(message) is msg.Ping and not message.number:
                self.tell(msg.Pong(0))
            elif type(message) is msg.Adopt:
                self._backlog.appendleft(message)  # The worker runs already, and has to be lowered like the others.
            else:
                self._backlog.append(message)

    def handle_backlog(self, *, whole: bool = False) -> None:
        """Handles waiting messages in order, for a moment or, with `whole`, until none is left.

        Expiry is checked before each, so that the agent hears of it before a refused start, which it would take for a
        failure.
        """
        until_s = boottime() + _BACKLOG_S
        while self._backlog and not self.stopping and (whole or boottime() < until_s):
            self._expire_if_due()
            self.handle(self._backlog.popleft())

    def keep_up(self) -> None:
        """Does what must not wait behind work. The loops that start, finish and list tasks call it at each step.

        It takes renewals and passes them on, answers pings, and keeps the tasks from taking all of the processors. It
        neither starts nor ends a process, so the tables do not change under its caller.
        """
        now = boottime()
        if now >= self._next_keep_up_s or 0 < self.due_s <= now:
            self._next_keep_up_s = now + _KEEP_UP_S
            if self.priorities.lower_if_crowded():
                self.tell(msg.Crowded())
            if self.priorities.lower_groups():
                self.suspender.look_soon()  # What was continued there may be suspended.
            if self.has_agent:
                with contextlib.suppress(EOFError, ConnectionError):  # The loop finds that out too.
                    self.receive()
                    self.channel.flush()
        if self._lifelines_due:
            self._lifelines_due = False
            for process in self.by_key.values():
                process.extend_lifeline(self.deadlines.last_s)

    def flush(self) -> None:
        """Sends the queued messages. Exits are batched for a moment as long as every slot has its next command.

        Errors: OSError when the agent is gone.
        """
        if self.exits.is_due():
            self._expire_if_due()  # after a stall, a start may have been refused since the last look
            self._queue_exits()
        self.channel.flush()

    def _queue_exits(self) -> None:
        if batch := self.exits.take():
            self.tell(msg.Exits(batch))

    def wait_s(self) -> float:
        """Returns how long the loop may sleep."""
        if self._backlog:
            return 0.0
        if self.exits.batch:
            return COALESCE_S
        is_ending = any(process.kill_at is not None or process.status is not None for process in self.by_key.values())
        if is_ending or self._unreaped:
            return _KILL_AGAIN_S
        if any(process.limit_watch is not None for process in self.by_key.values()):
            return LOOK_S
        now = boottime()
        if self.due_s:
            look_s = _LOOK_S if self.orphans.unattributed else _CALM_S
            due_s = max(COALESCE_S, self.due_s - now)
            return min(look_s, self.suspender.wait_s(now), self.priorities.wait_s(now), due_s)
        return _LOOK_S if self.orphans.unattributed else 5.0

    def tick(self) -> None:
        """Does the periodic work: enforces the lease first, then grace times and limits, and looks for orphans."""
        self._expire_if_due()
        now = boottime()
        for process in list(self.by_key.values()):
            awaits_filters = process.lingers_since_s and process.status is None  # `reap` names and then kills them.
            if process.kill_at is not None and now >= process.kill_at and not awaits_filters:
                process.signal(signal.SIGKILL)
        if self._unreaped:
            self.reap()
        for process in self.unkillable.look(self.by_key, now):
            self.by_pid.pop(process.pid, None)
            if process.stuck:
                say(f"a task: {process.stuck}")
        if now >= self._next_look_s:
            self._next_look_s = now + LOOK_S
            for process in self._each_process():
                process.check_limits()
        ending = self.orphans.unattributed or any(process.status is not None for process in self.by_key.values())
        if ending or now >= self._next_sweep_s:
            self.sweep()
            self._next_sweep_s = now + _SWEEP_S
        if now >= self._next_leaves_s:
            self._next_leaves_s = now + _OWN_GROUP_AFTER_S
            self._give_leaves()
        if self.suspender.due(now):
            self.sweep()
            self.suspender.look(self.by_key.values(), self.orphans.unattributed, now)
        self.priorities.look(now)

    def _each_process(self) -> Iterator[SpawnedProcess]:
        """Yields all processes, and keeps up between any two."""
        for process in self.by_key.values():
            self.keep_up()
            yield process

    def _give_leaves(self) -> None:
        """Gives each task a control group of its own, so that one that takes all memory is killed alone."""
        before = time.time() - _OWN_GROUP_AFTER_S
        for process in self._each_process():
            is_task = process.status is None and process.slot not in NO_TASKS
            if is_task and process.leaf is None and process.started_at < before:
                process.leaf = self.groups.leaf(str(process.key), process.settled_pids)

    # ------------------------------------------------------------ commands, workers, and what else the agent starts

    def _spawn(self, request: SpawnRequest) -> None:
        """Starts a process, or queues the command if its slot is busy or the host is suspended."""
        slot = request.slot
        if slot in self.running or (slot >= 0 and self.suspender.suspends_all):
            self.queues.setdefault(slot, deque()).append(request)
            return
        self._start(request, self.channel.received_fds.popleft() if request.has_descriptor else -1)
        if slot >= 0 and slot not in self.running:
            self.exits.hurry()

    def _start(self, request: SpawnRequest, fd: int) -> None:
        """Starts a process and watches it. A failure to start is reported to the agent as an exit."""
        self.keep_up()
        out, err = ("" if path[:1] == ">" else path for path in request.outputs)
        process = SpawnedProcess(request.key, request.slot, (out, err))
        try:
            if not self._may_start:
                process.cause = _LEASE_OVER
                raise SpawnError(_LEASE_OVER.words, 126)
            if request.refusal:
                raise SpawnError(request.refusal, 126)
            if request.slot == SANDBOX:
                request.variables[sandbox.METHOD.encode()] = self.sandbox_method.encode()
            if request.user and request.slot >= 0:
                self.spool_labels.write(request.slot, out or err)
            self.spawner.spawn(process, request, fd, self.deadlines.last_s)
        except SpawnError as error:
            process.cut_lifeline()
            self._free_resources(process)
            self.output.finish(process.pipes + process.report_pipes)
            if process.relay is not None:
                process.relay.cut_lifeline()
            self.slot_directories.finish(process)  # its inputs may be there already
            now = time.time()
            end = ProcessExit(
                request.key, error.exit_code << 8, now, now, str(error), LEASE_OVER if process.cause else ""
            )
            self.exits.add(end._replace(left_files=process.left_files, in_submit_dir=process.in_submit_dir))
            return
        finally:
            if fd >= 0:
                os.close(fd)
        self.look_after(process)
        if request.slot >= 0:
            self.running[request.slot] = request.key

    @property
    def _may_start(self) -> bool:
        return boottime() < self.deadlines.until_s and not self.stopping

    def look_after(self, process: SpawnedProcess) -> None:
        """Begins to watch a process that has just been started."""
        self.by_pid[process.pid] = self.by_key[process.key] = process
        self.suspender.look_soon()
        self.priorities.note_start(process)
        if process.relay is not None:
            self.look_after(process.relay)

    def _start_next(self, slot: int) -> None:
        """Starts the next command of a slot that is free now."""
        self.running.pop(slot, None)
        queue = self.queues.get(slot)
        while queue and slot not in self.running and not self.suspender.suspends_all:
            self._start(queue.popleft(), -1)
        if slot not in self.running:
            self.exits.hurry()

    def _adopt(self, key: int, pid: int, start: int) -> None:
        """Registers a forked worker under the agent's key. The double fork has made it a child of the monitor.

        If the worker has already ended, its exit is reported at once: with the remembered status, or else as SIGKILL.
        """
        worker = SpawnedProcess(key, -1, ("", ""))
        worker.started_at = time.time()
        now = process_tree.stat(pid)
        if now is None or (now.ppid, now.start) != (os.getpid(), start):
            status = self._not_adopted.pop((pid, start), 9)
            self.exits.add(ProcessExit(key, status, worker.started_at, time.time()))
            self.exits.hurry()
            return
        worker.pid = pid
        self.orphans.forget(pid)
        self.look_after(worker)
        self.due_s = self.deadlines.until_s  # The lease may have ended before this worker was known.

    # ------------------------------------------------------------ exec: what users run inside a task
    #
    # An exec process has its task's lease, but a marker and a session of its own, so that its children do not count
    # as the task's. It is killed when the task's main process ends, and only then is the end of the task told.

    def _exec(self, request: ExecRequest) -> None:
        """Starts an exec process inside a task. Its exit, or its failure to start, is reported as for tasks."""
        fds = [self.channel.received_fds.popleft() for _ in range(3 if request.terminal in ("", SENT_TERMINAL) else 0)]
        process = SpawnedProcess(request.key, -1, ("", ""))
        process.exec_task = request.task
        now = time.time()
        try:
            task = self._task_for_exec(request.task)
            self.spawner.spawn_in_task(process, request, fds, _limits_for_exec(task, isolated=request.isolated))
        except ExecRefused as refusal:
            self.exits.add(ProcessExit(request.key, 0, now, now, str(refusal), EXEC_REFUSED))
        except SpawnError as error:
            self.exits.add(ProcessExit(request.key, error.exit_code << 8, now, now, str(error)))
        else:
            task.exec_processes = [other for other in task.exec_processes if other.key in self.by_key] + [process]
            self.look_after(process)
        finally:
            for fd in fds:
                os.close(fd)

    def _task_for_exec(self, key: int) -> SpawnedProcess:
        """Returns the process of a task. Errors: ExecRefused."""
        task = self.by_key.get(key)
        if not self._may_start:
            raise ExecRefused("the host's lease is over")
        if task is None or task.status is not None:
            raise ExecRefused("it does not run any more, or not yet")
        if task.kill_at is not None or task.cause is not None:
            raise ExecRefused("it is being ended")
        return task

    def _kill_exec_processes(self, task: SpawnedProcess) -> bool:
        """Kills what users run inside a task that has ended. Returns whether anything of it is left."""
        left = [process for process in task.exec_processes if process.key in self.by_key]
        for process in left:
            process.cause = process.cause or LimitExceeded(EXEC_TASK_ENDED, "")
            process.kill()
        return bool(left)

    # ------------------------------------------------------------ other messages

    def _kill(self, key: int, grace_s: float, *, is_warning: bool = False) -> None:
        """Ends a process tree: by SIGTERM if there is a grace time, else by SIGKILL; a sandbox by its lifeline."""
        process = self.by_key.get(key)
        if process is None or process.kill_at is not None:
            return
        if process.slot == SANDBOX:
            process.cut_lifeline()
            process.kill_at = boottime() + SANDBOX_ENDS_S
        elif process.lingers_since_s:
            process.kill_at = boottime() + grace_s  # Its filters would die of SIGTERM, and not be named as killed.
        elif grace_s > 0:
            self.orphans.attribute_all()
            process.kill_at = boottime() + grace_s
            if process.status is None:
                task_signals.terminate(process, is_warning=is_warning)
        else:
            process.kill()

    def _act_on(self, process: SpawnedProcess, message: msg.ToProcess) -> None:
        """Carries out a message about one process: a kill, a signal, or a line for its stderr.

        `LetSave` exempts a task from suspension so that it can save before its eviction. `LetOutlive` lets a command go
        on if the agent ends.
        """
        match message:
            case msg.Kill(_, grace_s) | msg.WarnAndKill(_, grace_s) if process.kill_at and process.slot != SANDBOX:
                process.kill_at = min(process.kill_at, boottime() + grace_s)  # A grace time is only ever shortened.
            case msg.Kill(key, grace_s):
                self._kill(key, grace_s)
            case msg.WarnAndKill(key, grace_s):
                self._kill(key, grace_s, is_warning=True)
            case msg.SignalSession(_, number) if process.exec_task is not None and number != signal.SIGKILL:
                process.signal(number)
            # The filters of a command that has ended would die of the signal, and not be named as killed.
            case msg.SignalTask(_, name) if process.status is None and not process.lingers_since_s:
                self.orphans.attribute_all()
                task_signals.send(process, name)
            case msg.PrintWarning(_, text):
                relay_socket = process.relay.lifeline if process.relay is not None else -1
                output_pipes.add_to_stderr(f"depalma: {text}\n".encode(), process.pipes, relay_socket)
            case msg.LetSave():
                process.is_saving = True
                # No SIGCONT for what runs: with a second signal right behind it, the warning may go to another thread,
                # and a Python program whose main thread waits would not run its handler.
                self.suspender.resume_unsuspended(self.by_key.values())
            case msg.CallEnded() if process.limit_watch is not None and process.status is None:
                process.limit_watch.count_cpu_anew(process.pids)
            case msg.LetOutlive(key, notes):
                self.outliving[key] = notes

    def _set(self, setting: msg.Setting) -> None:
        """Stores a setting from the agent. `UseWatchdog` and `Link` each come with a file descriptor."""
        match setting:
            case Deadlines():
                # Only `tick` checks whether the deadlines have passed, since newer ones may be in the next message.
                self.deadlines, self.due_s, self._lifelines_due = setting, setting.until_s, True
            case msg.Environment(number, variables) if variables is not None:
                self.spawner.environments[number] = variables
            case msg.Environment(number):
                self.spawner.environments.pop(number, None)
            case msg.Identity(facts):
                self.identity.update(facts)
            case msg.Lower(True):
                self.priorities.lower()
            case msg.Lower(False):
                self.priorities.restore()
                self.suspender.look_soon()
            case msg.UseWatchdog(output_limit_bytes):
                if self._watchdog_fd >= 0:
                    os.close(self._watchdog_fd)
                self._watchdog_fd = self.channel.received_fds.popleft()
                self._confirmed.write(self._watchdog_fd)
                self.slot_directories.output_limit_bytes = output_limit_bytes
            case msg.Link(key):
                fd = self.channel.received_fds.popleft()
                if key is None:
                    self.outside = MonitorChannel(socket.socket(fileno=fd))
                elif key in self.by_key:
                    self.sandbox_links[key] = SandboxLink(fd)
                else:
                    os.close(fd)

    def _answer(self, question: msg.Question) -> None:
        """Carries out a request of the agent that has a reply, and queues the reply."""
        match question:
            case msg.Recall(executor, slot):
                # The agent assumes that all commands which are not recalled have ended, except the last.
                self._queue_exits()
                self.tell(msg.Recalled(executor, [request.key for request in self.queues.pop(slot, ())]))
            case msg.KillAll(number):
                self._set(Deadlines())
                self.kill_everything()
                self.tell(msg.AllDead(number))
            case msg.ListProcesses(number):
                self.sweep()  # A process may have lost its parent since the last look.
                pids = [(process.exec_task or process.key, process.pids()) for process in self._each_process()]
                self.tell(msg.ProcessList(number, pids))
            case msg.Ping(number):
                self._queue_exits()  # The answer means that all earlier ends were told (agent/leader_queries.py).
                self.tell(msg.Pong(number))

    def _stop(self, reason: str, grace_s: float) -> None:
        """Begins the orderly stop: sends SIGTERM to all processes, and waits for the grace time or the lease to end."""
        self.stopping = reason
        self.queues.clear()
        if self.by_key or self.orphans.unattributed:
            for process in self.by_key.values():
                if process.exec_task is not None:
                    process.kill()
            commands = [process for process in self.by_key.values() if process.slot >= 0]
            self.orphans.attribute_all()
            told = [pid for command in commands for pid in (command.pid, *command.orphans)]
            # The monitors in sandboxes get this message too.
            told += [process.pid for process in self.by_key.values() if process.slot == SANDBOX]
            process_tree.send_to_descendants(os.getpid(), signal.SIGTERM, without=told)
            # A stopped process cannot handle SIGTERM. `_kill` continues commands.
            process_tree.send_to_descendants(os.getpid(), signal.SIGCONT, without=told)
            # Commands come last. Once a script has died, its children would pass for strangers and be signalled again.
            for command in commands:
                self._kill(command.key, grace_s)
            end = boottime() + grace_s
            while self.by_key and boottime() < min(end, self.due_s):
                time.sleep(0.01)
                self.keep_up()
                self.output.copy()
                self.reap()
                if any(process.keeping for process in self.by_key.values()):
                    self.sweep()

    # ------------------------------------------------------------ ends

    def reap(self) -> None:
        """Reaps all ended children, except a main process whose task has more time, and then sweeps."""
        ended = False
        self._unreaped.clear()
        while (pid := process_tree.ended_child(without=self._unreaped)) is not None:
            self.keep_up()
            ended = True
            process = self.by_pid.get(pid)
            if process is not None and self._outlasts_main_process(process):
                self._unreaped.add(pid)
            else:
                self._reap_child(pid)
        if ended:
            self.sweep()

    def _outlasts_main_process(self, task: SpawnedProcess) -> bool:
        return task.is_in_grace(boottime()) or self._awaits_filters(task) or self._awaits_programs(task)

    def _awaits_filters(self, command: SpawnedProcess) -> bool:
        """Returns whether a command has ended, but a filter of its output is still at work and has time left."""
        if command.slot < 0 or (command.kill_at is not None and boottime() >= command.kill_at):
            return False
        self.orphans.attribute_all()
        if not command.orphans:
            return False
        if not command.lingers_since_s:
            command.lingers_since_s, command.ended_at = boottime(), time.time()
        waited_s = boottime() - command.lingers_since_s
        return task_processes.filters_are_finishing(command.orphans, waited_s, lambda: written_files(command))

    def _awaits_programs(self, process: SpawnedProcess) -> bool:
        """Returns whether a worker has exited in order, but programs that it has started are still at work.

        A pipe to `gzip` sees its end only then. After each `LetSave`, the agent kills what takes too long.
        """
        if process.slot >= 0 or not process.is_saving or process.kill_at is not None:
            return False
        ended = os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT | os.WNOHANG)
        if ended is None or ended.si_status != 0:
            return False
        children = self.orphans.attribute_all()
        perhaps_its_own = {pid for pid, candidates in self.orphans.unattributed.items() if process.key in candidates}
        return not children.isdisjoint(process.orphans | perhaps_its_own)

    def _reap_child(self, pid: int) -> None:
        """Reaps one ended child. For the main process of a task, it also kills the process group and checks the limits.

        The status of an unknown child is remembered, since it may be a forked worker that the agent has yet to name.
        """
        process = self.by_pid.pop(pid, None)
        if process is None:
            now = process_tree.stat(pid)
            _, status, usage = os.wait4(pid, 0)
            if now is not None:
                # The programs of a script that is killed end as orphans, and have done all of its work.
                for task in self.by_key.values():
                    if task.slot >= 0 and (pid in task.orphans or task.pid == now.session):
                        task.add_usage(usage)
                self._not_adopted[pid, now.start] = status
                while len(self._not_adopted) > _REMEMBERED:
                    del self._not_adopted[next(iter(self._not_adopted))]
            self.unkillable.pids.discard(pid)
            self.orphans.forget(pid)
            return
        process.cut_lifeline()
        if process.slot >= 0:
            self.orphans.note_what_is_left(process)
        with contextlib.suppress(ProcessLookupError, PermissionError):  # of another user, by `sudo`
            os.killpg(pid, signal.SIGKILL)  # The unreaped zombie reserves the group's id, so this hits no stranger.
        peak_bytes = process.reap()
        if process.limit_watch is not None and process.status is not None:
            self.output.copy()  # The last output counts towards the task's limit too.
            process.cause = process.cause or process.limit_watch.at_end(process.status, peak_bytes)
            process.limit_watch.group.kill()

    def sweep(self) -> None:
        """Attributes orphans, kills those whose task has ended, and reports the exit of tasks with no process left."""
        own = os.getpid()
        known = self.orphans.attribute_all()
        keep_until_s = time.monotonic() + _KEEPING_S
        # Newest first, so that exec processes are finished before their task.
        for process in [process for process in reversed(self.by_key.values()) if process.status is not None]:
            self.keep_up()
            process.orphans &= known
            for pid in process.orphans:
                process_tree.send_to_descendants(pid, signal.SIGKILL)
                process_tree.send(pid, own, signal.SIGKILL)
            is_gone = not process.orphans and not self._kill_exec_processes(process) and not self._end_relay(process)
            if is_gone and self.slot_directories.keep_image_files(process, keep_until_s):
                self._finish(process)

    def _end_relay(self, task: SpawnedProcess) -> bool:
        """Has the relay of a task that has ended write the rest of its output. Returns whether it is still at it."""
        relay = task.relay
        if relay is None or relay.key not in self.by_key:
            return False
        relay.cut_lifeline()
        if task.kill_at is not None and relay.kill_at is None:
            relay.kill_at = boottime() + _RELAY_ENDS_S
        return True

    def _finish(self, process: SpawnedProcess) -> None:
        """Cleans up after a process tree that is gone, reports its exit, and starts the slot's next command."""
        del self.by_key[process.key]
        if process.slot == HELPER:
            return
        if process.key in self.sandbox_links:
            self.sandbox_links.pop(process.key).close()
            if process.status and not self.has_agent:
                self.stopping = AGENT_DIED  # The process around the sandbox was killed, so its tasks may still live.
        self.suspender.forget(process.key)
        image_problem, warning = self.slot_directories.leave_image(process), ""
        status = process.status or 0
        lost_output = self._finish_output(process)
        lost_input = unsent_stdin.failure(process.unsent_stdin) if process.unsent_stdin >= 0 else None
        # The slot is cleared even if the process did not start, since the inputs may be there already.
        problem, output_problem = process.start_failure(), self.slot_directories.finish(process)
        self._free_resources(process)
        code = STUCK if process.stuck and os.WIFSIGNALED(status) else ""
        own_end = LimitExceeded(code, problem or output_problem or image_problem)
        cause = process.cause or lost_output or (None if code else lost_input) or own_end
        error = "; ".join(filter(None, (cause.words, process.stuck)))
        began, ended = process.started_at, process.ended_at
        traces = process.wrote, process.usage, process.left_files, process.in_submit_dir, process.left_running
        notes = process.was_terminated, warning, bool(image_problem) and not problem, process.loss, process.cut_files
        self.exits.add(ProcessExit(process.key, status, began, ended, error, cause.code, *traces, *notes))
        if process.slot >= 0:
            self._start_next(process.slot)
        else:
            self.exits.hurry()

    def _finish_output(self, process: SpawnedProcess) -> LimitExceeded | None:
        """Copies the rest of a task's output. Returns an error if some was lost, which the task could not notice."""
        self.output.finish(process.report_pipes, reusable=process.ended_alone)  # lost reports fail nothing
        errno = self.output.finish(process.pipes, reusable=process.ended_alone)
        if process.relay is not None and not errno:
            errno = os.waitstatus_to_exitcode(process.relay.status or 0)
        if not errno:
            return None
        why = os.strerror(errno) if errno > 0 else "the process that copied it was killed"
        return LimitExceeded("bad_outputs", f"its output could not be written: {why}")

    def _free_resources(self, process: SpawnedProcess) -> None:
        """Removes the control groups, and closes the input, of a process that has ended or failed to start."""
        if process.unsent_stdin >= 0:
            os.close(process.unsent_stdin)
            process.unsent_stdin = -1
        if process.leaf is not None:
            self.groups.discard(process.leaf)
        if process.limit_watch is not None:
            self.groups.discard(process.limit_watch.group)

    # ------------------------------------------------------------ deadlines

    def _expire_if_due(self) -> None:
        """Kills the tasks whose lease has ended.

        Long attempts have leases of their own, which outlast the host's. As long as one of these holds, tasks are
        killed one by one. When the last lease has ended, every process is killed, whether it belongs to a task or not.
        """
        self.keep_up()  # A renewal may be waiting.
        now = boottime()
        has_a_lease_ended = 0 < self.due_s <= now
        if not has_a_lease_ended:
            return
        if now < self.deadlines.last_s:
            self._expire_some(now)
            return
        late_s, count = now - self.deadlines.last_s, len(self.by_key)
        self._set(Deadlines())
        self.tell(msg.Expired(late_s))
        if count or self.orphans.unattributed or self.outliving:
            self.kill_everything()
            say(f"lease over ({late_s:.2f} s ago): killed {count} process trees")

    def _expire_some(self, now: float) -> None:
        """Kills the processes whose deadline has passed, and confirms that once the sandboxes have done so too."""
        deadlines = self.deadlines
        tasks = [process for process in self.by_key.values() if process.slot not in NO_TASKS]
        self._kill_at_once([task for task in tasks if deadlines.of(task.exec_task or task.key) <= now])
        due_s = min((until_s for until_s in deadlines.by_key.values() if until_s > now), default=deadlines.last_s)
        for key, link in self.sandbox_links.items():
            link.read()
            if link.is_late(deadlines, now):
                self.by_key[key].cause = _LEASE_OVER
                self._kill(key, 0.0)
            if self.by_key[key].kill_at is None:
                due_s = min(due_s, link.due_s(deadlines))
        if self.deadlines is deadlines:  # Otherwise a renewal has come during the killing.
            self.due_s = due_s
        self._confirmed = Confirmation(deadlines.issued_s, due_s)
        if self._watchdog_fd >= 0:
            self._confirmed.write(self._watchdog_fd)
        if self.outside is not None:
            self.outside.queue(("confirmed", tuple(self._confirmed)))
            self.outside.flush()

    def _kill_at_once(self, processes: list[SpawnedProcess]) -> None:
        """Kills processes that may not live any longer, and every orphan that may be theirs."""
        for process in processes:
            process.cause = process.cause or _LEASE_OVER
            if process.leaf is not None:
                process.leaf.kill()
            if process.limit_watch is not None:
                process.limit_watch.group.kill()
            if process.relay is not None:
                process.relay.kill()
        self.sweep()
        for process in processes:
            process.kill()

    def kill_everything(self) -> None:
        """Kills every descendant and returns when none is left; what they wrote is kept."""
        for process in self.by_key.values():
            process.cut_lifeline()
        self.groups.kill_all()  # at one moment, where the kernel can: no fork escapes it
        self.unkillable.pids = process_tree.kill_descendants()
        if self.unkillable.pids:
            say(
                f"processes {sorted(self.unkillable.pids)} were killed and hang in the kernel: they can do nothing more"
            )
        self.groups.go_on()
        for process in self.by_key.values():
            self._free_resources(process)
            process.start_failure()
            self.slot_directories.leave_image(process)
            self.output.finish(process.pipes + process.report_pipes)
            if problem := self.slot_directories.finish(process):
                say(f"a killed task: {problem}")
        for known in (self.by_pid, self.by_key, self.orphans.unattributed, self.running, self.queues, self.exits.batch):
            known.clear()
        self.suspender.forget()
        self.priorities.forget()
        self.outliving.clear()
        self.exits.kept.clear()
        while self.sandbox_links:
            self.sandbox_links.popitem()[1].close()

    # ------------------------------------------------------------ between two agents

    def detach(self) -> None:
        """Drops the channel to a dead agent, and kills all processes but outliving commands, linked sandboxes and
        helpers.
        """
        self.has_agent = False
        self.channel.close()
        self.queues.clear()
        self.spawner.environments.clear()
        self._kill_at_once(self._ending_with_agent())

    def _ending_with_agent(self) -> list[SpawnedProcess]:
        """Returns the processes that die with the agent: all but outliving commands, linked sandboxes and helpers."""
        spared = self.outliving.keys() | self.sandbox_links.keys()
        return [process for process in self.by_key.values() if process.key not in spared and process.slot != HELPER]

    def is_settled(self, *, impatient: bool) -> bool:
        """Returns whether only outliving commands are left. `impatient`: sandboxes that have not said so are killed."""
        settled = not self._ending_with_agent()
        for key, link in self.sandbox_links.items():
            link.read()
            if link.outliving is None:
                settled = False
                if impatient:
                    self._kill(key, 0.0)
        return settled

    def all_outliving(self) -> dict[int, tuple[Any, ...]]:
        """Returns the outliving commands, with those in sandboxes."""
        outliving = dict(self.outliving)
        for link in self.sandbox_links.values():
            outliving.update(link.outliving or {})
        return outliving

    def attach(self, sock: socket.socket, lock_fd: int = -1) -> None:
        """Continues with a new agent.

        The outer monitor sends it the lock and all that it inherits (agent/inheritance.py).
        """
        self.has_agent = True
        channel = self.channel = MonitorChannel(sock)
        if lock_fd >= 0:
            channel.queue(("inherit", os.getpid(), tuple(self.deadlines), self.identity["notes"]), os.dup(lock_fd))
            channel.queue(("kept", 0, self.outliving))
            for key, link in self.sandbox_links.items():
                channel.queue(("kept", key, link.outliving), link.connect_agent())
        self.exits.repeat_kept()


def _limits_for_exec(task: SpawnedProcess, *, isolated: bool) -> Callable[[list[bytes]], list[bytes]] | None:
    """Returns what puts a command line under the limits of a task; None if it has none. Errors: ExecRefused.

    `isolated`: the task is a process below its worker, which alone knows the limits.
    """
    if task.limit_watch is not None:
        return partial(shim, task.limit_watch.limits, task.limit_watch.group)
    if not isolated:
        return None
    # What the task leaves behind becomes a child of the worker too; the task is the oldest one.
    below = [(now.start, pid) for pid in process_tree.children(task.pid) if (now := process_tree.stat(pid))]
    try:
        _, pid = min(below)
        return partial(inside, TaskGroup.of(pid), rlimits_of(pid))
    except (ValueError, OSError):
        raise ExecRefused("its process has not begun; ask again") from None


def say(text: str) -> None:
    """Writes one line to the agent's log.

    The line is dropped if the write would block, since the lease must be enforced.
    """
    with contextlib.suppress(OSError):
        if select.select((), (2,), (), 0)[1]:
            line = f"{time.strftime('%Y-%m-%dT%H:%M:%S')} WARNING depalma.monitor: {text}\n"
            os.write(2, line.encode(errors="surrogateescape"))  # a directory may have any bytes as its name
