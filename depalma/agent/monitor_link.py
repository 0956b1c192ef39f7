"""The agent's link to its monitor: starts it, exchanges messages, and notices its death."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import depalma.monitor
from depalma.agent.monitor import process_tree
from depalma.agent.monitor.channel import Message, MonitorChannel
from depalma.agent.watchdog_link import WatchdogLink
from depalma.monitor import boottime

log = logging.getLogger(__name__)

#: How much later than the monitor the watchdog acts: this share of the remaining lease, but at most so many seconds.
#: That is far within the margin after which the work runs elsewhere, also if clocks differ (`model/lease.py`).
_WATCHDOG_SHARE, _WATCHDOG_S = 0.03, 0.3


class MonitorConnection:
    """The channel to a monitor, in the event loop. `on_end` is called when the other end is gone."""

    def __init__(
        self, sock: socket.socket | None, on_messages: Callable[[list[Message]], None], on_end: Callable[[], None]
    ) -> None:
        self._on_messages = on_messages
        self._on_end = on_end
        self._channel = MonitorChannel(sock) if sock is not None else None
        self._waits_for_room = False
        if sock is not None:
            asyncio.get_running_loop().add_reader(sock, self._read)

    def send(self, message: Message, *fds: int) -> None:
        """Queues a message. Descriptors are closed here in any case."""
        if self._channel is not None:
            self._channel.queue(message, *fds)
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

    def _read(self) -> bool:
        if self._channel is None:
            return False
        try:
            messages = self._channel.receive()
        except (EOFError, OSError, ValueError):
            self._on_end()
            return False
        if messages:
            self._on_messages(messages)
        return bool(messages)

    def drain(self) -> None:
        """Reads the last messages of a monitor that is gone, and closes the channel."""
        while self._read():
            pass
        self.close()

    def close(self) -> None:
        """Closes the channel."""
        if self._channel is not None:
            loop = asyncio.get_running_loop()
            loop.remove_reader(self._channel.sock)
            loop.remove_writer(self._channel.sock)
            self._channel.close()
            self._channel = None


class MonitorLink:
    """One monitor process. `on_messages` gets its messages, `on_death` is called once when it is gone."""

    def __init__(self, on_messages: Callable[[list[Message]], None], on_death: Callable[[], None]) -> None:
        self._on_messages = on_messages
        self._on_death = on_death
        self._process: subprocess.Popen[bytes] | None = None
        self._watchdog: WatchdogLink | None = None
        self._connection = MonitorConnection(None, self._received, self._died)

    def start(self, root: Path, lock_fd: int, output_limit_bytes: int) -> None:
        """Starts the monitor. It shares the lock on the agent's directory and keeps it until everything is dead."""
        if self._watchdog is None:
            self._watchdog = WatchdogLink(root)
        self._watchdog.monitor = (0, 0)
        self._watchdog.hold(0.0)
        near, far = socket.socketpair()
        argv = [sys.executable, "-I", "-S", depalma.monitor.__file__, str(far.fileno()), str(lock_fd), str(root)]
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
        self._watchdog.monitor = _identity(self._process.pid)
        self._connection = MonitorConnection(near, self._received, self._died)

    @property
    def pid(self) -> int:
        """Returns the monitor's process id, 0 if there is none."""
        return self._process.pid if self._process is not None else 0

    def send(self, message: Message, *fds: int) -> None:
        """Queues a message; `flush` sends it. Descriptors are closed here in any case."""
        self._connection.send(message, *fds)

    def renew(self, until_s: float) -> None:
        """Tells until when tasks may live (CLOCK_BOOTTIME). The watchdog acts a little later than the monitor."""
        if self._watchdog is not None:
            self._watchdog.hold(until_s + min(_WATCHDOG_S, _WATCHDOG_SHARE * (until_s - boottime())))
        self.send(("lease", until_s))

    def flush(self) -> None:
        """Sends what is queued; what does not fit follows when there is room."""
        self._connection.flush()

    def _received(self, messages: list[Message]) -> None:
        if any(message[0] == "all_dead" for message in messages) and self._watchdog is not None:
            self._watchdog.hold(0.0)
        self._on_messages(messages)

    def _died(self) -> None:
        self.close()
        self._on_death()

    def close(self) -> None:
        """Closes the channel; the monitor then kills everything, tells the masters and ends."""
        self._connection.close()

    def end(self) -> None:
        """Closes the channel and ends the watchdog: nothing lives any more."""
        self.close()
        if self._watchdog is not None:
            self._watchdog.dismiss()

    def wait(self, timeout_s: float) -> bool:
        """Waits for the monitor to end (blocks). Returns whether it has, and then nothing that it started lives."""
        if self._process is None:
            return True
        try:
            if self._process.wait(timeout_s) != 0:
                process_tree.kill_descendants()  # it was killed: its orphans are children of this process now
        except subprocess.TimeoutExpired:
            return False
        return True

    def kill_tree(self) -> None:
        """Kills everything that the monitor has started, without its help: it may be stopped."""
        for _ in range(3):
            if not self.pid or not process_tree.send_tree(self.pid, signal.SIGKILL):
                return

    def kill(self) -> None:
        """Kills the monitor: it does not answer."""
        if self._process is not None:
            self._process.kill()

    def reaped(self, pids: set[int]) -> None:
        """Notes that another part of the agent has reaped the process."""
        if self._process is not None and self._process.pid in pids:
            self._process.returncode = -9


def _identity(pid: int) -> tuple[int, int]:
    """Returns the id of a child and when it started, which tells it from a later one with the same id."""
    now = process_tree.stat(pid)
    return (pid, now.start) if now is not None else (0, 0)
