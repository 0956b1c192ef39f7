"""Lets the agent talk to its own monitor and to those in users' sandboxes as if they were one.

A sandbox is a process of the agent's own monitor, which so holds the lease for all. It is started with a user's
first process, and ended when she has had none for a while.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import math
import os
import signal
import socket
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from depalma.agent.inheritance import Inheritance
from depalma.agent.monitor import messages as msg
from depalma.agent.monitor import process_tree
from depalma.agent.monitor.channel import MonitorChannel
from depalma.agent.monitor.clock import boottime
from depalma.agent.monitor.deadlines import Deadlines
from depalma.agent.monitor.messages import LEASE_OVER, SENT_TERMINAL, ExecRequest, ProcessExit, SpawnRequest
from depalma.agent.monitor_link import MonitorConnection, MonitorLink, OnMessages
from depalma.agent.sandboxes.layout import Sandboxes

log = logging.getLogger(__name__)

#: The keys of sandboxes count down from here: far from those of host-wide commands.
_FIRST_KEY = -(1 << 40)
#: In the agent's pings, of which there is one a second.
_SILENT_PINGS, _IDLE_PINGS = 30, 300
_CANNOT_START = 126 << 8
#: No process has this id, since Linux stays below it.
_NO_PROCESS = 2**22


class _Sandbox:
    """The monitor of one user."""

    connection: MonitorConnection

    def __init__(self, user: str, key: int) -> None:
        self.user = user
        self.name = user  #: the new processes of a user go to the sandbox of that name
        self.key = key  #: by which the agent's own monitor knows it
        self.ready = False
        self.keys: dict[int, None] = {}  #: of its processes
        self.environments: set[int] = set()
        self.recalls: list[int] = []  #: executors for which it owes an answer
        self.silent_pings = self.idle_pings = 0


class _Slot:
    """The commands of one slot.

    They must run in turn, so those of another user are held back until all sent have ended.
    """

    def __init__(self) -> None:
        self.user = ""
        self.sent = 0
        self.held: deque[SpawnRequest] = deque()


class MonitorRouter(MonitorLink):
    """A `MonitorLink` that starts the processes of a user in her sandbox."""

    def __init__(self, sandboxes: Sandboxes, on_messages: OnMessages, on_death: Callable[[], None]) -> None:
        super().__init__(partial(self._receive, None), on_death)
        self._sandboxes = sandboxes
        self._deliver = on_messages
        self._keys = itertools.count(_FIRST_KEY, -1)
        self._by_name: dict[str, _Sandbox] = {}
        self._by_key: dict[int, _Sandbox] = {}  #: by its own key, and by those of its processes
        self._environments: dict[int, msg.Environment] = {}
        self._standing: set[msg.Suspend | msg.Lower] = set()  #: what holds for all processes, and so for a new sandbox
        self._lease = Deadlines(math.inf)
        self._slots: dict[int, _Slot] = {}
        self._slot_of: dict[int, _Slot] = {}  #: by the keys of commands that were sent
        self._recalled: dict[int, list[int]] = {}  #: held commands, by the executor whose recall is not answered yet
        #: Questions to all monitors, by the number under which they were passed on, and who has answered what.
        self._answers: dict[int, tuple[msg.Ping | msg.ListProcesses, dict[_Sandbox | None, Any]]] = {}

    def has_sandbox(self, user: str) -> bool:
        """Returns whether a user's sandbox runs."""
        return any(sandbox.user == user for sandbox in self._by_name.values())

    def take_over(self, root: Path, lock_fd: int, output_limit_bytes: int, inheritance: Inheritance) -> None:
        """Takes over an earlier agent's monitor and its sandboxes.

        Inherited sandboxes get no new tasks, since the paths that they show may be those of another release.
        """
        super().take_over(root, lock_fd, output_limit_bytes, inheritance)
        self._keys = itertools.count(min(inheritance.sandboxes, default=_FIRST_KEY) - 1, -1)
        for key, sandbox_key, _, command in inheritance.commands:
            slot = self._slot_of[key] = self._slots.setdefault(command.slot, _Slot())
            slot.sent += 1
            if not sandbox_key:
                continue
            if sandbox_key not in self._by_key:
                sandbox = _Sandbox(command.template.proven_user, sandbox_key)
                sandbox.name, sandbox.ready = f"inherited {sandbox_key}", True
                self._add(sandbox, socket.socket(fileno=inheritance.sandboxes[sandbox_key]))
            slot.user = self._by_key[sandbox_key].name
            self._place(key, slot.user)

    # ------------------------------------------------------------ to the monitors

    def send(self, message: msg.ToMonitor, *fds: int) -> None:
        """Queues a message for the monitors that it concerns."""
        match message:
            case SpawnRequest() if message.slot >= 0:
                slot = self._slots.get(message.slot) or self._slots.setdefault(message.slot, _Slot())
                slot.held.append(message)
                self._send_held(slot)
            case SpawnRequest():
                self._spawn(message, *fds)
            case ExecRequest() if message.task in self._by_key:
                self._exec(message, fds)
            case _ if isinstance(message, msg.ToProcess | msg.Suspend | msg.Resume) and message.key is not None:
                self._send_to(self._by_key.get(message.key), message)
            case msg.Recall(executor, number) if number in self._slots:
                self._recall(executor, number)
            case msg.Ping() | msg.ListProcesses() if self._by_name and message.number:  # Ping 0 is the routine one.
                self._ask_all(message)
            case _:
                super().send(message, *fds)
                self._tell_sandboxes(message)

    def adopt(self, message: msg.Adopt, user: str) -> None:
        """Gives a forked worker to the monitor of its user."""
        self._send_to(self._place(message.key, user), message)

    def _ask_all(self, question: msg.Ping | msg.ListProcesses) -> None:
        """Sends a question to the agent's monitor and to every busy sandbox; `_collect` merges the answers."""
        asked = [None, *(sandbox for sandbox in self._by_name.values() if sandbox.keys)]
        number = next(self._keys)  # The agent numbers the two kinds of questions separately.
        self._answers[number] = question, dict.fromkeys(asked)
        for sandbox in asked:
            self._send_to(sandbox, question._replace(number=number))

    def _tell_sandboxes(self, message: msg.ToMonitor) -> None:
        """Passes a host-wide message on to the sandboxes, and remembers the settings that a later sandbox will need."""
        sandboxes = list(self._by_name.values())
        match message:
            case msg.Environment(number, _):
                self._environments[number] = message  # only the sandbox that needs it gets it
                return
            case msg.Suspend(None, _) | msg.Lower(True):
                self._standing.add(message)
            case msg.Resume(None, reason):
                self._standing.discard(msg.Suspend(None, reason))
            case msg.Lower(False):
                self._standing.discard(msg.Lower(True))
            case Deadlines():
                # The outer monitor enforces the last deadline, out of the reach of tasks. A sandbox gets only the
                # earlier ones.
                message = message._replace(longest_s=math.inf) if message.longest_s else Deadlines(math.inf)
                if message == self._lease:
                    return
                self._lease = message
            case msg.Release(_):
                pass
            case msg.Ping(0):
                for sandbox in sandboxes:
                    self._check(sandbox)
            case msg.Stop():
                for slot in self._slots.values():
                    slot.held.clear()
            case msg.KillAll(_):
                self._forget_all()
            case _:
                return
        for sandbox in self._by_name.values():
            sandbox.connection.send(message)

    def _send_to(self, sandbox: _Sandbox | None, message: msg.ToMonitor, *fds: int) -> None:
        if sandbox is None:
            super().send(message, *fds)
        else:
            sandbox.connection.send(message, *fds)

    def _send_held(self, slot: _Slot) -> None:
        """Sends a slot's held commands, as long as they go to the monitor that has its unfinished ones."""
        while slot.held and (not slot.sent or slot.held[0].user == slot.user):
            message = slot.held.popleft()
            slot.user = message.user
            slot.sent += 1
            self._slot_of[message.key] = slot
            self._spawn(message)

    def _spawn(self, message: SpawnRequest, *fds: int) -> None:
        self._send_to(self._place(message.key, message.user, message.environment), message, *fds)

    def _exec(self, request: ExecRequest, fds: tuple[int, ...]) -> None:
        """Sends an exec request to the sandbox of its task, with descriptors that are usable inside."""
        if request.terminal:  # The terminal's path is not valid in a sandbox, which has its own /dev/pts.
            fds = tuple(os.open(request.terminal, os.O_RDWR | os.O_NOCTTY) for _ in range(3))
            request = request._replace(terminal=SENT_TERMINAL)
        else:
            for fd in fds:
                os.fchmod(fd, 0o666)  # Lets another account reopen /dev/stdout. Nobody else can reach the pipe.
        sandbox = self._place(request.key, self._by_key[request.task].name, request.environment)
        self._send_to(sandbox, request, *fds)

    def _recall(self, executor: int, number: int) -> None:
        """Takes back a slot's held commands, and asks its monitor for those that are queued there."""
        slot = self._slots[number]
        self._recalled.setdefault(executor, []).extend(message.key for message in slot.held)
        slot.held.clear()
        sandbox = self._by_name.get(slot.user) if slot.sent else None
        if sandbox is not None:
            sandbox.recalls.append(executor)
        self._send_to(sandbox, msg.Recall(executor, number))

    def flush(self) -> None:
        """Sends the queued messages of all monitors."""
        super().flush()
        for sandbox in list(self._by_name.values()):
            sandbox.connection.flush()

    # ------------------------------------------------------------ sandboxes

    def _place(self, key: int, user: str, environment: int | None = None) -> _Sandbox | None:
        """Assigns a new process to its user's sandbox, starting that if necessary. Returns None without a user.

        The sandbox is sent the process's environment if it does not have it yet.
        """
        if not user:
            return None
        sandbox = self._by_key[key] = self._by_name.get(user) or self._open(user)
        sandbox.keys[key] = None
        sandbox.idle_pings = 0
        if environment in self._environments and environment not in sandbox.environments:
            sandbox.environments.add(environment)
            sandbox.connection.send(self._environments[environment])
        return sandbox

    def _open(self, user: str) -> _Sandbox:
        """Starts a user's sandbox, links its monitor to the outer one, and sends it the lease and the host-wide
        settings.
        """
        sandbox = _Sandbox(user, next(self._keys))
        near, far = socket.socketpair()
        self._add(sandbox, near)
        super().send(self._sandboxes.request(sandbox.key, user), far.detach())
        outside, inside = socket.socketpair()
        super().send(msg.Link(sandbox.key), outside.detach())
        sandbox.connection.send(msg.Link(None), inside.detach())
        for message in (self._lease, *self._standing):
            sandbox.connection.send(message)
        return sandbox

    def _add(self, sandbox: _Sandbox, sock: socket.socket) -> None:
        self._by_name[sandbox.name] = self._by_key[sandbox.key] = sandbox
        on_messages, on_end = partial(self._receive, sandbox), partial(self._kill, sandbox)
        sandbox.connection = MonitorConnection(MonitorChannel(sock), on_messages, on_end)

    def _check(self, sandbox: _Sandbox) -> None:
        """Counts a routine ping, and kills a sandbox whose monitor is silent or that has been idle for long."""
        sandbox.silent_pings += 1
        # Idle time counts only within the lease. During an outage, the sandbox may keep a command whose files wait for
        # their upload.
        if boottime() < self._lease.until_s:
            sandbox.idle_pings += not sandbox.keys
        if sandbox.silent_pings == _SILENT_PINGS:
            log.error("the monitor of %s does not answer: it is killed", sandbox.user)
            self._kill(sandbox)
        elif sandbox.idle_pings > _IDLE_PINGS:
            del self._by_name[sandbox.name]
            self._kill(sandbox)

    def _kill(self, sandbox: _Sandbox) -> None:
        """Closes the channel to a sandbox, and has the agent's own monitor kill the sandbox."""
        sandbox.connection.close()
        super().send(msg.Kill(sandbox.key, 0.0))
        super().flush()

    def _ended(self, sandbox: _Sandbox, end: ProcessExit) -> None:
        """Handles the exit of a sandbox: makes up the exits of its processes, and the answers that its monitor owes."""
        sandbox.connection.drain()
        if self._by_key.pop(sandbox.key, None) is None:
            return
        if sandbox.ready and end.status and sandbox.keys:
            # The sandbox's tasks may still live. Reporting their end would let them run twice.
            self._deliver([msg.SandboxLost(f"the sandbox of {sandbox.user} was killed")])
            return
        if self._by_name.get(sandbox.name) is sandbox:
            del self._by_name[sandbox.name]
        status, error = int(signal.SIGKILL), f"the monitor of {sandbox.user}'s tasks on this host died"
        if not sandbox.ready:
            why = end.error or self._sandboxes.last_words(sandbox.user)
            status, error = _CANNOT_START, f"tasks of {sandbox.user} cannot start on this host: {why}"
            log.warning("%s", error)
        now = time.time()
        code = LEASE_OVER if end.error_code == LEASE_OVER else ""
        owed: list[msg.FromMonitor] = [
            msg.Exits([ProcessExit(key, status, now, now, error, code) for key in sandbox.keys])
        ]
        owed += [msg.Recalled(executor, []) for executor in sandbox.recalls]
        owed += [msg.ProcessList(number, []) for number, (_, answers) in self._answers.items() if sandbox in answers]
        self._receive(sandbox, owed)

    def _forget_all(self) -> None:
        """Drops all sandboxes and held commands. Questions that waited only for sandboxes are answered without them."""
        for sandbox in self._by_key.values():
            sandbox.connection.close()
            sandbox.keys.clear()
        for known in (self._by_name, self._by_key, self._environments, self._slots, self._slot_of, self._recalled):
            known.clear()
        for _, answers in self._answers.values():
            for gone in answers.keys() - {None}:
                del answers[gone]
        for number in [number for number, (_, answers) in self._answers.items() if answers[None] is not None]:
            self._collect(None, number, [])

    def close(self) -> None:
        """Closes all channels."""
        self._forget_all()
        super().close()

    # ------------------------------------------------------------ from the monitors

    def _receive(self, sandbox: _Sandbox | None, messages: list[msg.FromMonitor]) -> None:
        """Handles the messages of one monitor; `sandbox` is None for the agent's own."""
        for message in messages:
            match message:
                case msg.Exits(ends):
                    self._exits(sandbox, ends)
                case msg.Recalled(executor, keys):
                    if sandbox is not None:
                        sandbox.recalls.remove(executor)
                    self._release(sandbox, keys)
                    self._deliver([msg.Recalled(executor, keys + self._recalled.pop(executor, []))])
                case msg.Pong(number) | msg.ProcessList(number) if number in self._answers:
                    self._collect(sandbox, number, message.pids_by_key if isinstance(message, msg.ProcessList) else [])
                # Any other message only shows that the sandbox's monitor is alive.
                case _ if sandbox is not None and not isinstance(message, msg.Crowded):
                    sandbox.ready, sandbox.silent_pings = True, 0
                case _:
                    self._deliver([message])
        if self._by_name or sandbox is not None:
            asyncio.get_running_loop().call_soon(self.flush)

    def _exits(self, sandbox: _Sandbox | None, ends: list[ProcessExit]) -> None:
        """Passes exits on to the agent. A sandbox is believed only about its own processes."""
        if sandbox is not None:
            ends = [_explained(end) for end in ends if end.key in sandbox.keys]
        self._release(sandbox, [end.key for end in ends])
        self._deliver([msg.Exits(ends)])
        for end in ends:
            if end.key <= _FIRST_KEY and end.key in self._by_key:
                self._ended(self._by_key[end.key], end)

    def _release(self, sandbox: _Sandbox | None, keys: list[int]) -> None:
        """Forgets processes, and sends the commands that waited for them."""
        for key in keys:
            if sandbox is not None and key in sandbox.keys:
                del sandbox.keys[key], self._by_key[key]
            slot = self._slot_of.pop(key, None)
            if slot is not None:
                slot.sent -= 1
                self._send_held(slot)

    def _collect(self, sandbox: _Sandbox | None, number: int, answer: list[Any]) -> None:
        """Records one monitor's answer to `_ask_all`. After the last one, the agent gets a single merged answer."""
        asked, answers = self._answers[number]
        answers[sandbox] = answer
        if None in answers.values():
            return
        del self._answers[number]
        found = answers.pop(None)
        below = dict(found)
        for one, its in answers.items():
            assert one is not None
            outer = OuterPids(below[one.key][0] if one.key in below else _NO_PROCESS)
            found += [(key, outer.of_tree(pids)) for key, pids in its if key in one.keys]
        self._deliver([msg.Pong(asked.number) if isinstance(asked, msg.Ping) else msg.ProcessList(asked.number, found)])


def _explained(end: ProcessExit) -> ProcessExit:
    """Adds a likely cause to the end of a process that could not start because of a path."""
    if end.status == _CANNOT_START and end.error.startswith(("working directory", "/")):
        return end._replace(
            error=f"{end.error} (the agent's home and the host's /tmp are hidden, except settings.shared_folders)"
        )
    return end


class OuterPids:
    """Translates the process ids that a sandbox's monitor lists into those that the agent sees.

    It looks at the processes that are in the sandbox now: the outer monitor's list may be older than the sandbox's own.
    """

    def __init__(self, sandbox: int) -> None:
        """`sandbox` is the id of the process around the sandbox."""
        pids = [pid for pid, _ in process_tree.descendants(sandbox)]
        level = len(process_tree.namespace_pids(os.getpid()))
        self._known = [sandbox, *pids]
        self._by_inner_pid = {pid: pid for pid in pids}  # Without a process namespace they are the same.
        for pid in pids:
            with contextlib.suppress(IndexError):
                self._by_inner_pid[process_tree.namespace_pids(pid)[level]] = pid

    def of_tree(self, inner_pids: list[int]) -> list[int]:
        """Translates the ids of a main process and those below it, and leaves out all that are not in the sandbox.

        A main process that is gone keeps the first place as `_NO_PROCESS`, so that no other one is taken for it.
        """
        found = [self._by_inner_pid[pid] for pid in inner_pids if pid in self._by_inner_pid]
        lacks_main = bool(inner_pids) and inner_pids[0] not in self._by_inner_pid
        if lacks_main and not any(map(process_tree.is_hidden, self._known)):
            return [_NO_PROCESS, *found]
        return found
