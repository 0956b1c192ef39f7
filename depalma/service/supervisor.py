"""The process that stays beside a daemon: starts it when its data is there, and again when it has failed."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import time
from pathlib import Path

from depalma.service import log_file
from depalma.service.directory import MARK, Definition, Ending, ServiceDirectory

#: Told to stop; removed from the cluster. Even a wrong configuration may be a file or a name that comes late.
FINAL_CODES = (0, 3)
#: An agent was told to leave its commands to the next one.
HANDED_OVER = 6
SHORTEST_PAUSE_S, LONGEST_PAUSE_S = 0.5, 60.0
#: A daemon that has run for so long had started well.
_STEADY_S = 60.0
_TRIM_S, _ORPHAN_LOOK_S = 10.0, 1.0


def pause_s(failing_s: float) -> float:
    """Returns the pause before the next start: what comes late at boot is noticed within a quarter of its delay."""
    return min(LONGEST_PAUSE_S, max(SHORTEST_PAUSE_S, failing_s / 4))


def describe(code: int) -> str:
    """Returns how a process ended."""
    return f"ended with exit code {code}" if code >= 0 else f"was killed by signal {-code}"


class Supervisor:
    """Supervises the daemon of one directory; takes over the signals of this process."""

    def __init__(self, directory: ServiceDirectory, *, in_unit: bool) -> None:
        self._directory = directory
        self._in_unit = in_unit
        self._stopping = False
        self._woken, wake = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(wake)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, self._stop)

    def run(self) -> None:
        """Returns when the daemon has ended for good; at once if it has a supervisor."""
        if not self._directory.claim():
            return
        if self._in_unit:
            _leave_root_group()
        self._watch_orphan()
        failing_since = time.monotonic()
        while not self._stopping:
            began = time.monotonic()
            try:
                if (definition := self._await_data()) is None:
                    break
                code = self._run_once(definition)
            except OSError as error:
                self._say("ERROR", f"cannot start the daemon: {error}")
                code = 1
            if self._stopping:
                break
            if code == HANDED_OVER:
                failing_since = time.monotonic()
                continue
            self._directory.note_ending(Ending(code, final=code in FINAL_CODES))
            if code in FINAL_CODES:
                return
            if time.monotonic() - began > _STEADY_S:
                failing_since = time.monotonic()
            pause = pause_s(time.monotonic() - failing_since)
            self._say("WARNING", f"the daemon {describe(code)}; next start in {pause:.1f} s")
            self._pause(pause)
        # cron must not undo `systemctl stop`. Elsewhere the signal may be that of a logout, which it should undo.
        if self._stopping and self._in_unit:
            self._directory.note_ending(Ending(0, final=True))

    def _await_data(self) -> Definition | None:
        """Returns what to run once it may; None if nothing should run here any more."""
        told = ""
        while not self._stopping and (definition := self._directory.definition()) and definition.is_for_this_machine:
            if not (awaited := definition.awaited()):
                return definition
            if awaited != told:
                self._say("WARNING", f"waiting for {awaited}")
                told = awaited
            self._pause(SHORTEST_PAUSE_S)
        return None

    def _run_once(self, definition: Definition) -> int:
        directory = self._directory
        self._say("INFO", log_file.STARTING)
        launcher = [definition.argv[0], "-I", "-S", str(directory.launcher), str(directory.record_file)]
        with log_file.appending(directory.log) as log:
            daemon = subprocess.Popen(
                [*launcher, definition.fingerprint, *definition.argv],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=Path.home(),
                env={**os.environ, **definition.environment, MARK: str(directory.path)},
                start_new_session=True,
            )
        while daemon.poll() is None and not self._stopping:
            self._wait(_TRIM_S)
        daemon.terminate()
        daemon.send_signal(signal.SIGCONT)  # a stopped process would not handle the signal
        return daemon.wait()

    def _watch_orphan(self) -> None:
        """Returns when no daemon runs whose supervisor was killed."""
        told = False
        while pid := self._directory.daemon_pid():
            if self._stopping and not told:
                told = True
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGTERM)
            self._wait(0.05 if told else _ORPHAN_LOOK_S)

    def _pause(self, duration_s: float) -> None:
        deadline = time.monotonic() + duration_s
        while not self._stopping and (left_s := deadline - time.monotonic()) > 0:
            self._wait(left_s)

    def _wait(self, timeout_s: float) -> None:
        """Returns after a signal, or after the time."""
        log_file.trim(self._directory.log)
        if select.select([self._woken], [], [], timeout_s)[0]:
            os.read(self._woken, 4096)

    def _stop(self, *_: object) -> None:
        self._stopping = True

    def _say(self, level: str, text: str) -> None:
        log_file.say(self._directory.log, level, text)


def _leave_root_group() -> None:
    """Moves below the unit's control group, which can pass limits on to tasks only while no process is in it.

    A monitor takes a group `depalma-…/agent` for one that lies two steps below its own root.
    """
    with contextlib.suppress(OSError):
        own = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
        root = Path(f"/sys/fs/cgroup{own}")
        if (root / "cgroup.procs").read_text().split() == [str(os.getpid())]:
            group = root / "depalma-service" / "agent"
            group.mkdir(parents=True, exist_ok=True)
            (group / "cgroup.procs").write_text("0")
            os.setxattr(group, "user.oomd_omit", b"1")
