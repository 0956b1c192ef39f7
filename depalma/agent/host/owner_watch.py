"""Watches whether the owner of the machine uses it, and tells the core and the leader when that changes.

The pause file is looked at when it changes, and once a second; input and load twice a second, and only if the policy
needs them. This works without a leader too, by the last policy that one has sent.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import msgspec

from depalma.agent.core.events import OwnerChanged
from depalma.agent.core.owner_rules import OWNER, OwnerReading, OwnerRules
from depalma.agent.host import owner_activity
from depalma.agent.monitor import messages as msg
from depalma.agent.monitor.clock import boottime
from depalma.agent.monitor.namespaces import call
from depalma.agent.pace import rest, until_wakeup_s
from depalma.common.files.pause_file import FILE, PauseFile
from depalma.model.machines.owner_policy import HostPause, OwnerPolicy
from depalma.model.protocols.agents import OwnerReport, Welcome

log = logging.getLogger(__name__)

_PAUSE_S = 0.1
_LOOK_S = 0.5
_GPU_S = 5.0
_WRITTEN, _MOVED, _CREATED, _DELETED = 0x8, 0xC0, 0x100, 0x200


class OwnerWatch:
    """Watches for one agent. `deliver` takes changes for the core, `send` reports for the leader."""

    def __init__(
        self, root: Path, deliver: Callable[[OwnerChanged], None], send: Callable[[OwnerReport], None]
    ) -> None:
        self._deliver = deliver
        self._send = send
        self._root = root
        self._watches = asyncio.Event()  #: there has been a policy that needs readings
        self._pause_file = PauseFile(root)
        self._pause_by_leader: HostPause | None = None
        self._input = owner_activity.InputActivity()
        self._cpu = owner_activity.ForeignCpu()
        self._rules = OwnerRules()
        self._policy = OwnerPolicy()
        self._state = OwnerChanged()
        self._reading = OwnerReading(0.0)
        self._desktop: tuple[float, str] | None = None
        self._gpu_percent: float | None = None
        self._look_s = 0.0
        self._reported: OwnerReport | None = None  #: what the leader knows; None = no leader has said so yet
        self._wake = asyncio.Event()
        # Threads of the loop's own pool may all be busy with large files.
        self._thread = ThreadPoolExecutor(1, "owner")

    def welcomed(self, frame: Welcome) -> None:
        """Takes from a leader's welcome the owner policy, any pause of this host, and the owner's state it knows."""
        if frame.owner_policy != self._policy:
            self._policy = frame.owner_policy
            self._look_s = 0.0
        self._reported = frame.owner_known
        self._pause_by_leader = frame.pause
        self._wake.set()

    def monitor_messages(self) -> list[msg.ToMonitor]:
        """Returns the messages that make a new monitor lower or suspend tasks, as the owner's presence requires."""
        lower: list[msg.ToMonitor] = [msg.Lower(True)] if self._state.lower else []
        return lower + ([msg.Suspend(None, OWNER)] if self._state.suspend else [])

    async def watch(self) -> None:
        """Applies the owner's policy until cancelled. It polls fast only while a change could otherwise be missed."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._repeat(_LOOK_S, self._read_desktop))
            group.create_task(self._repeat(_GPU_S, self._read_gpu))
            with watching(self._root / FILE, self._wake.set) as is_told:
                while True:
                    self._wake.clear()
                    await self.look()
                    is_calm = is_told and not self._state.reason and not self._policy.watches
                    await rest(self._wake, until_wakeup_s() if is_calm else _PAUSE_S)

    async def look(self) -> None:
        """Takes those readings that are due, and applies the rules."""
        now = boottime()
        if self._policy.watches and now >= self._look_s:
            self._watches.set()
            self._look_s = now + _LOOK_S
            self._reading = await asyncio.get_running_loop().run_in_executor(self._thread, self._read, now)
        elif not self._policy.watches:
            self._reading = OwnerReading(0.0)
        pause = self._pause_file.read()
        if pause is None or pause.is_over(time.time()):
            pause = self._pause_by_leader
        # A pause ends on time, however old the reading is.
        seen = msgspec.structs.replace(self._reading, wall=time.time())
        self._apply(self._rules.look(self._policy, seen, pause, now))

    def _read(self, now: float) -> OwnerReading:
        """Measures what the policy needs: the last input on terminals, devices and desktops, and foreign load."""
        wall, local, policy = time.time(), time.localtime(), self._policy
        input_at, where = None, ""
        if policy.idle_s:
            input_at, where = self._input.last(wall, now)
            desktop = self._desktop
            if desktop is not None and (not desktop[0] or desktop[0] > (input_at or 0.0)):
                input_at, where = desktop[0] or wall, desktop[1]
        else:
            self._input.close()
        return OwnerReading(
            wall=wall,
            weekday=local.tm_wday,
            minute=local.tm_hour * 60 + local.tm_min,
            input_at=input_at,
            input_where=where,
            cpu_percent=self._cpu.percent() if policy.cpu_percent else None,
            gpu_percent=self._gpu_percent,
        )

    def _apply(self, state: OwnerChanged) -> None:
        """Tells the core and the leader the owner's state, each only if it has changed for them."""
        if state != self._state:
            if state.reason != self._state.reason or state.step != self._state.step:
                there = f"is there: {state.reason}; tasks: {state.step or 'no new ones'}"
                log.info("the owner of the machine %s", there if state.reason else "is gone")
            self._state = state
            self._deliver(state)
        news = OwnerReport(state.reason, state.step, state.suspend)
        if self._reported is not None and news != self._reported:
            self._reported = news
            self._send(news)

    async def _repeat(self, every_s: float, work: Callable[[], Awaitable[None]]) -> None:
        """Repeats `work` with pauses of `every_s`, from the moment when an owner policy first needs measurements."""
        await self._watches.wait()
        while True:
            await work()
            await asyncio.sleep(every_s)

    async def _read_desktop(self) -> None:
        ask = partial(owner_activity.desktop_idle, reads_devices=self._input.reads_devices)
        self._desktop = await asyncio.to_thread(ask) if self._policy.idle_s else None

    async def _read_gpu(self) -> None:
        self._gpu_percent = (
            await asyncio.to_thread(owner_activity.foreign_gpu_percent) if self._policy.gpu_percent else None
        )


@contextlib.contextmanager
def watching(file: Path, on_change: Callable[[], None]) -> Iterator[bool]:
    """Calls `on_change` when a file changes, and yields whether the inotify watch could be set up.

    That can fail, since an account has few watches. Changes that other machines make in a shared directory are not
    seen.
    """

    def read() -> None:
        if os.fsencode(file.name) + b"\0" in os.read(fd, 65536):
            on_change()

    loop = asyncio.get_running_loop()
    with contextlib.ExitStack() as stack:
        try:
            fd = call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
            stack.callback(os.close, fd)
            call("inotify_add_watch", fd, os.fsencode(file.parent), _WRITTEN | _MOVED | _CREATED | _DELETED)
            loop.add_reader(fd, read)
            stack.callback(loop.remove_reader, fd)
            works = True
        except OSError as error:
            log.debug("%s cannot be watched: %s", file, error)
            works = False
        yield works
