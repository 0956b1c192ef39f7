"""Checks whether this host can run tasks: its disks, Python, GPUs and mounts, and the lab's own script."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import grp
import logging
import os
import pwd
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from pathlib import Path

from depalma.agent.directory.disk_space import Ballast, layout_problem, shortage, write_error
from depalma.agent.host.host_facts import printable
from depalma.agent.monitor.mounts import MayHang, Mounts
from depalma.agent.monitor.process_tree import OWNER
from depalma.common.config import Settings
from depalma.model import AttemptRef
from depalma.model.machines.hosts import HealthReport, HostProblem

log = logging.getLogger(__name__)

#: Multiples of the minimum free space. Below the first, files are removed. Above the second, a full disk counts as
#: recovered.
_CLEAN_MARGIN, _RECOVER_MARGIN = 2.0, 1.5
_WRITING, _LAYOUT = ("disk", ""), ("disk", "layout")
_LOOK_S = 1.0
_CLEAN_S = 10.0
_FIRST_ANSWER_S = 5.0
_LEAST_TIMEOUT_S = 5.0
_LEAST_PAUSE_S = 5.0
_POLL_PROGRAM_S = 0.05
_TAIL_BYTES = 4096
_MOST_CHARACTERS = 200


def directory_check(directory: str) -> str:
    """Returns the command that checks a mount. It asks for a name that is in no cache, so the server has to answer."""
    is_filled = 'test -n "$(ls -A | head -1)" || ! echo it is empty, so it seems not to be mounted'
    return f"cd {shlex.quote(os.path.expanduser(directory))} || exit; test -e .depalma-$$; {is_filled}"


def groups_problem() -> str:
    """Says if this process lacks a group for devices that its account has joined; else empty. May block.

    A lingering systemd keeps the groups of its start, and passes those on to each agent that it starts.
    """
    held = {os.getegid(), *os.getgroups()}
    for name in ("input", "render", "video"):
        with contextlib.suppress(KeyError):
            group, account = grp.getgrnam(name), pwd.getpwuid(os.getuid()).pw_name
            if account in group.gr_mem and group.gr_gid not in held:
                remedy = f"reboot, or run `sudo systemctl restart user@{os.getuid()}`, which ends its tasks"
                return f"{account} has joined the group {name}, but the agent was started without it; {remedy}"
    return ""


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
    event.clear()


class HealthChecks:
    """The checks of one agent. `on_change` is called when a problem has come or gone."""

    def __init__(
        self, root: Path, host: str, settings: Settings, gpu_problem: Callable[[], str], on_change: Callable[[], None]
    ) -> None:
        self._root = root
        self._interval_s = settings.health_interval_s
        self._gpu_problem = gpu_problem
        self._on_change = on_change
        self._problems: dict[tuple[str, str], str] = {}  #: by check, and what it looked at
        self._mounts = Mounts()
        self._wake = asyncio.Event()
        commands = {("script", "settings.health"): settings.health} if settings.health else {}
        commands |= {("mount", directory): directory_check(directory) for directory in settings.health_folders}
        environment = {name: value for name, value in os.environ.items() if not name.startswith("DEPALMA_TOKEN")}
        environment |= {OWNER: str(root), "DEPALMA_HOST": host}
        timeout_s = max(_LEAST_TIMEOUT_S, self._interval_s)
        self._programs = {key: CheckProgram(command, environment, timeout_s) for key, command in commands.items()}
        #: Each event makes a check program run early, after a task has failed.
        self._task_failed = {key: asyncio.Event() for key in commands}
        #: Each event is set when a check program has given a result.
        self._answered = {key: asyncio.Event() for key in commands}

    def report(self, hanging: tuple[AttemptRef, ...]) -> HealthReport:
        """Returns the health report for a heartbeat.

        It also wakes `watch` if the disk is short, which saves a timer.
        """
        with contextlib.suppress(OSError):
            if self._problems or self._gpu_problem() or self._is_short():
                self._wake.set()
        problems = tuple(HostProblem(check, text) for (check, _), text in self._problems.items())
        return HealthReport(time.time(), problems, hanging)

    async def start(self, spawn: Callable[[Coroutine[None, None, None]], object]) -> None:
        """Starts the check programs, and briefly awaits their first results, so that a bad host gets no task at all."""
        self._note(_LAYOUT, layout_problem(self._root))
        self._note(("groups", ""), await asyncio.to_thread(groups_problem))
        self._look(writes=True)
        for key in self._programs:
            spawn(self._watch_program(key))
        await asyncio.gather(*(_wait(answered, _FIRST_ANSWER_S) for answered in self._answered.values()))

    def note_failure(self) -> None:
        """Runs the checks after a task has failed, so that the leader hears of a host's problem before the failure."""
        for event in self._task_failed.values():
            event.set()
        self._look(writes=True)

    async def watch(self, reserve: Ballast, make_room: Callable[[Callable[[], bool]], Awaitable[None]]) -> None:
        """Repeats the checks until cancelled, and frees space when the disk runs short.

        `make_room` removes files for as long as the function that it is given returns True.
        """
        due_s = clean_s = 0.0
        while True:
            await asyncio.sleep(_LOOK_S)
            await _wait(self._wake, due_s - time.monotonic())
            now = time.monotonic()
            try:
                if not self._is_short():
                    reserve.fill()
                    clean_s = 0.0
                elif now >= clean_s:
                    self._look(writes=False)  # The problem is reported first, since removing files may take long.
                    await make_room(self._is_short)
                    clean_s = time.monotonic() + _CLEAN_S
            except OSError as error:
                log.warning("no room can be made on the disk: %s", error)
                clean_s = now + _CLEAN_S
            self._look(writes=now >= due_s)
            if now >= due_s:
                due_s = now + self._interval_s

    def _is_short(self) -> bool:
        """Returns whether files should be removed: free space is low, or a write fails for lack of space or quota."""
        if _WRITING in self._problems and (error := write_error(self._root)):
            return error.errno in (errno.EDQUOT, errno.ENOSPC)
        return bool(shortage(self._root, _CLEAN_MARGIN))

    def _look(self, *, writes: bool) -> None:
        """Runs the built-in checks of disks, Python and GPUs. `writes` forces a test write to the agent's disk."""
        temporary = os.environ.get("TMPDIR") or "/tmp"
        with contextlib.suppress(OSError):  # then it cannot be written either
            self._look_at_space(str(self._root))
        with contextlib.suppress(OSError, MayHang):
            self._mounts.check(temporary)
            if os.stat(temporary).st_dev != os.stat(self._root).st_dev and os.access(temporary, os.W_OK):
                self._look_at_space(temporary)
        if writes or _WRITING in self._problems or not os.access(self._root, os.W_OK):
            error = write_error(self._root)
            self._note(_WRITING, f"{self._root} cannot be written: {error.strerror}" if error else "")
        missing = [path for path in (sys.executable, __file__) if not os.path.exists(path)]
        self._note(("python", ""), f"{missing[0]} is gone; install the agent again" if missing else "")
        self._note(("gpu", ""), self._gpu_problem())

    def _look_at_space(self, directory: str) -> None:
        """Records whether a directory's disk is full. A full disk needs extra room to recover, to avoid flapping."""
        self._note(
            ("disk", directory), shortage(directory, _RECOVER_MARGIN if ("disk", directory) in self._problems else 1.0)
        )

    async def _watch_program(self, key: tuple[str, str]) -> None:
        """Runs a program at each interval, and sooner after a task has failed."""
        while True:
            problem = await self._programs[key].run()
            self._note(key, problem and f"{key[1]}: {problem}")
            self._answered[key].set()
            await asyncio.sleep(min(self._interval_s, _LEAST_PAUSE_S))
            await _wait(self._task_failed[key], self._interval_s - _LEAST_PAUSE_S)

    def _note(self, key: tuple[str, str], text: str) -> None:
        """Records the result of one check, where no text means a pass, and announces a change between pass and fail."""
        before = self._problems.get(key, "")
        if text:
            self._problems[key] = printable(text)
        elif before:
            del self._problems[key]
        if bool(text) != bool(before):
            log.warning("health check %s %s: %s", key[0], "fails" if text else "passes again, after", text or before)
            self._on_change()


class CheckProgram:
    """A shell command that checks something of the host, and that may hang for ever.

    The monitor does not start it, since it has to run without a lease and without a disk.
    """

    def __init__(self, command: str, environment: Mapping[str, str], timeout_s: float) -> None:
        self._command = command
        self._environment = environment
        self._timeout_s = timeout_s
        self._process: subprocess.Popen[bytes] | None = None

    async def run(self) -> str:
        """Runs the check with a timeout. Returns its last line or other reason if it fails; empty if it succeeds."""
        late = f"no answer within {self._timeout_s:g} s"
        if not self._reap():
            return late  # Not even SIGKILL has ended the last run, and further ones would pile up.
        try:
            process = self._process = self._start()
        except OSError as error:
            return f"cannot be started: {error.strerror}"
        assert process.stdout is not None
        os.set_blocking(process.stdout.fileno(), False)
        said, code = b"", None
        try:
            for _ in range(
                round(self._timeout_s / _POLL_PROGRAM_S)
            ):  # counted, not timed: the host may sleep meanwhile
                await asyncio.sleep(_POLL_PROGRAM_S)
                code = process.poll()
                said = (said + (process.stdout.read(1 << 16) or b""))[-_TAIL_BYTES:]
                if code is not None:
                    break
        finally:
            process.stdout.close()
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
        if not code:
            return late if code is None else ""
        line = said.decode(errors="replace").strip().rpartition("\n")[2][:_MOST_CHARACTERS]
        return "".join(filter(str.isprintable, line)) or (f"exit code {code}" if code > 0 else f"signal {-code}")

    def _start(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            ["/bin/sh", "-c", self._command],
            bufsize=0,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd="/",
            env=self._environment,
            start_new_session=True,
        )

    def _reap(self) -> bool:
        """Reaps the last run's process group, and returns whether all of it is gone. The agent inherits its orphans."""
        if self._process is None:
            return True
        try:
            while self._process.poll() is not None and os.waitpid(-self._process.pid, os.WNOHANG)[0]:
                pass
        except ChildProcessError:
            return True
        return False
