"""The agent's link to its monitor: starts it, exchanges messages, and notices its death."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable
from itertools import batched
from pathlib import Path

from depalma.agent.directory.agent_directory import sign_lock
from depalma.agent.inheritance import Inheritance
from depalma.agent.monitor import messages as msg
from depalma.agent.monitor import process_tree
from depalma.agent.monitor.channel import MonitorChannel
from depalma.agent.monitor.clock import boottime
from depalma.agent.monitor.deadlines import Deadlines
from depalma.agent.watchdog_link import WatchdogLink

log = logging.getLogger(__name__)

#: How much later than the monitor the watchdog acts: this share of the remaining lease, but at most so many seconds.
#: That is far within the margin after which the work runs elsewhere, also if clocks differ (`model/machines/lease.py`).
_WATCHDOG_SHARE, _WATCHDOG_S = 0.03, 0.3
#: The end of a task takes the agent up to some milliseconds, and hundreds may come at once. Heartbeats pass between.
_EXITS_AT_ONCE, _HANDLING_S = 32, 0.1

OnMessages = Callable[[list[msg.FromMonitor]], None]
#: Where the monitor's program is. It is started by its path, so that Python loads no site packages for it.
MONITOR_PROGRAM = str(Path(__file__).parents[1] / "monitor.py")


class MonitorConnection:
    """The channel to a monitor, in the event loop. `on_end` is called when the other end is gone."""

    def __init__(self, channel: MonitorChannel | None, on_messages: OnMessages, on_end: Callable[[], None]) -> None:
        self._on_messages = on_messages
        self._on_end = on_end
        self._channel = channel
        self._waits_for_room = self._goes_on = False
        self._unhandled: deque[msg.FromMonitor] = deque()
        if channel is not None:
            asyncio.get_running_loop().add_reader(channel.sock, self._read)

    @property
    def is_open(self) -> bool:
        """Whether messages can still be sent."""
        return self._channel is not None

    def send(self, message: msg.ToMonitor, *fds: int) -> None:
        """Queues a message. Descriptors are closed here in any case."""
        if self._channel is not None:
            self._channel.queue(msg.encode(message), *fds)
            return
        for fd in fds:
            if fd >= 0:
                os.close(fd)

    def flush(self) -> None:
        """Sends what is queued; what does not fit follows when there is room."""
        if self._channel is None or self._waits_for_room:
            return
        try:
            if not self._channel.flush():
                self._waits_for_room = True
                asyncio.get_running_loop().add_writer(self._channel.sock, self._writable)
        except OSError:
            self._on_end()

    def _writable(self) -> None:
        assert self._channel is not None
        asyncio.get_running_loop().remove_writer(self._channel.sock)
        self._waits_for_room = False
        self.flush()

    def _read(self) -> None:
        """Passes on the monitor's complete messages for a moment, and leaves the rest to the next turn of the loop."""
        if not self._unhandled:
            self._receive()
        until_s = boottime() + _HANDLING_S
        while self._unhandled and boottime() < until_s:
            self._on_messages([self._unhandled.popleft()])
        if self._unhandled and not self._goes_on:
            self._goes_on = True
            asyncio.get_running_loop().call_soon(self._go_on)

    def _go_on(self) -> None:
        self._goes_on = False
        self._read()

    def _receive(self) -> bool:
        """Adds the monitor's complete messages to those that wait, and returns whether there were any."""
        if self._channel is None:
            return False
        try:
            messages = [msg.decode_from_monitor(wire) for wire in self._channel.receive()]
        except (EOFError, OSError, ValueError):
            self._on_end()
            return False
        for message in messages:
            if isinstance(message, msg.Exits):
                self._unhandled += (
                    msg.Exits(list(some)) for some in batched(message.ends, _EXITS_AT_ONCE, strict=False)
                )
            else:
                self._unhandled.append(message)
        return bool(messages)

    def drain(self) -> None:
        """Passes on the last messages of a monitor that is gone, and closes the channel."""
        while self._unhandled or self._receive():
            self._on_messages([self._unhandled.popleft()])
        self.close()

    def close(self) -> None:
        """Closes the channel, and drops the messages that were not passed on."""
        self._unhandled.clear()
        if self._channel is not None:
            loop = asyncio.get_running_loop()
            loop.remove_reader(self._channel.sock)
            loop.remove_writer(self._channel.sock)
            self._channel.close()
            self._channel = None


class MonitorLink:
    """One monitor process. `on_messages` gets its messages, `on_death` is called once when it is gone."""

    def __init__(self, on_messages: OnMessages, on_death: Callable[[], None]) -> None:
        self._on_messages = on_messages
        self._on_death = on_death
        self._process: subprocess.Popen[bytes] | None = None
        self._watchdog: WatchdogLink | None = None
        self._root = ""
        self._monitor = (0, 0)  #: its process id and start time. An inherited one is no child, and has no `_process`
        self._connection = MonitorConnection(None, self._received, self._died)

    def start(self, root: Path, lock_fd: int, output_limit_bytes: int) -> None:
        """Starts the monitor. It shares the lock on the agent's directory and keeps it until everything is dead."""
        if self._watchdog is None:
            self._watchdog = WatchdogLink(root)
        self._watchdog.monitor = (0, 0)
        self._watchdog.hold(0.0)
        near, far = socket.socketpair()
        argv = [sys.executable, "-I", "-S", MONITOR_PROGRAM, str(far.fileno()), str(lock_fd), str(root)]
        argv.append(str(output_limit_bytes))
        # The child inherits the mask: a signal to all processes of a service cannot end it before it ignores them.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGINT, signal.SIGHUP))
        try:
            self._process = subprocess.Popen(
                argv,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=(far.fileno(), lock_fd),
                start_new_session=True,
                cwd="/",
            )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
            far.close()
        self._connect(self._process.pid, MonitorChannel(near), output_limit_bytes)

    def take_over(self, root: Path, lock_fd: int, output_limit_bytes: int, inheritance: Inheritance) -> None:
        """Goes on with the monitor of an earlier agent. That agent's watchdog is relieved once there is a new one."""
        self._root = str(root)
        self._watchdog = WatchdogLink(root)
        self._connect(inheritance.monitor_pid, inheritance.channel, output_limit_bytes)
        self._tell_watchdog(inheritance.deadlines)
        sign_lock(lock_fd)
        asyncio.get_running_loop().call_soon(self._received, inheritance.unhandled)

    def _connect(self, pid: int, channel: MonitorChannel, output_limit_bytes: int) -> None:
        """Opens the connection to a monitor, and sends it the file in which it confirms deadlines to the watchdog."""
        assert self._watchdog is not None
        self._monitor = self._watchdog.monitor = _identity(pid)
        self._connection = MonitorConnection(channel, self._received, self._died)
        self._connection.send(msg.UseWatchdog(output_limit_bytes), os.dup(self._watchdog.confirmations))

    @property
    def pid(self) -> int:
        """Returns the monitor's process id, 0 if there is none."""
        return self._monitor[0]

    def send(self, message: msg.ToMonitor, *fds: int) -> None:
        """Queues a message; `flush` sends it. Descriptors are closed here in any case."""
        self._connection.send(message, *fds)

    def renew(self, until_s: float, longest_s: float = 0.0, by_key: dict[int, float] | None = None) -> None:
        """Tells the watchdog and the monitor until when tasks may live.

        `until_s` ends the host's lease. `by_key` has the later deadlines of single processes, and `longest_s` the last.
        """
        if self._connection.is_open:  # The watchdog must not expect a confirmation of deadlines that were not sent.
            deadlines = Deadlines(until_s, longest_s, by_key or {}, boottime())
            self._tell_watchdog(deadlines)
            self.send(deadlines)

    def _tell_watchdog(self, deadlines: Deadlines) -> None:
        """Gives the watchdog the deadlines, with the last one a little later so that the monitor acts first."""
        assert self._watchdog is not None
        last_s = deadlines.last_s + min(_WATCHDOG_S, _WATCHDOG_SHARE * (deadlines.last_s - boottime()))
        self._watchdog.hold(last_s, deadlines.until_s if deadlines.longest_s else 0.0, deadlines.issued_s)

    def flush(self) -> None:
        """Sends what is queued; what does not fit follows when there is room."""
        self._connection.flush()

    def _received(self, messages: list[msg.FromMonitor]) -> None:
        """Passes the monitor's messages on. `AllDead` also clears the watchdog's deadline, since no task is left."""
        if any(isinstance(message, msg.AllDead) for message in messages) and self._watchdog is not None:
            self._watchdog.hold(0.0)
        self._on_messages(messages)

    def _died(self) -> None:
        self.close()
        self._on_death()

    def close(self) -> None:
        """Closes the channel; the monitor then does what it does when its agent dies."""
        self._connection.close()

    def end(self) -> None:
        """Closes the channel and ends the watchdog: nothing lives any more."""
        self.close()
        if self._watchdog is not None:
            self._watchdog.dismiss()

    def wait(self, timeout_s: float) -> bool:
        """Waits for the monitor to end (blocks). Returns whether it has, and then nothing that it started lives."""
        if self._process is None:
            return self._wait_for_inherited(timeout_s)
        try:
            if self._process.wait(timeout_s) != 0:
                process_tree.kill_descendants()  # it was killed: its orphans are children of this process now
        except subprocess.TimeoutExpired:
            return False
        return True

    def _wait_for_inherited(self, timeout_s: float) -> bool:
        end_s = time.monotonic() + timeout_s
        while self._lives():
            if time.monotonic() >= end_s:
                return False
            time.sleep(0.01)
        self._kill_inherited_orphans()
        return True

    def _lives(self) -> bool:
        found = process_tree.stat(self.pid)
        return found is not None and found.start == self._monitor[1] and found.state != "Z"

    def _kill_inherited_orphans(self) -> None:
        """Kills the orphans of an inherited monitor.

        They do not become children here, so they are found by their marks.
        """
        if self._process is None and self._root:
            process_tree.kill_strays(self._root)

    def kill_descendants(self) -> None:
        """Kills everything that the monitor has started, without its help: it may be stopped."""
        for _ in range(3):
            if not self._lives() or not process_tree.send_to_descendants(self.pid, signal.SIGKILL):
                return

    def kill(self) -> None:
        """Sends SIGKILL to the monitor alone, unless it is gone or its process id has been reused."""
        process_tree.send_same(*self._monitor, signal.SIGKILL)

    def end_inherited(self) -> None:
        """Ends an inherited monitor that has no task, and its sandboxes and fork servers. `on_death` is not called."""
        self.kill_descendants()
        self.kill()  # If it saw its channel close, it would tell the masters that the agent has ended.
        self.close()

    def kill_orphans(self) -> None:
        """Kills what a monitor that has died has left (blocks)."""
        self._kill_inherited_orphans()
        reaped: set[int] = set()
        process_tree.kill_descendants(reaped)
        if self._process is not None and self._process.pid in reaped:
            self._process.returncode = -9


def _identity(pid: int) -> tuple[int, int]:
    """Returns the id of a process and when it started, which tells it from a later one with the same id."""
    now = process_tree.stat(pid)
    return (pid, now.start) if now is not None else (0, 0)
