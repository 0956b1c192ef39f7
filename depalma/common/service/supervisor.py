"""The process that stays beside a daemon: starts it when its data is there, and again when it has failed."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import time
from pathlib import Path

from depalma.common.service import log_file
from depalma.common.service.directory import MARK, Definition, Ending, ServiceDirectory

#: The exit codes after which a daemon is not restarted: it was told to stop, or was removed from the cluster. A wrong
#: configuration is retried, since its cause may be a file or a name that appears late.
FINAL_CODES = (0, 3)
#: The exit code of an agent that leaves its commands to the next agent, which is started at once.
HANDED_OVER = 6
SHORTEST_PAUSE_S, LONGEST_PAUSE_S = 0.5, 60.0
#: A daemon that has run for so long had started well.
_STEADY_S = 60.0
_TRIM_S, _ORPHAN_LOOK_S = 10.0, 1.0


def pause_s(failing_s: float) -> float:
    """Returns the pause before restarting a daemon that has been failing for `failing_s`.

    The pause grows with that time, so something that appears late at boot is noticed within a quarter of its delay.
    """
    return min(LONGEST_PAUSE_S, max(SHORTEST_PAUSE_S, failing_s / 4))


def describe(code: int) -> str:
    """Returns how a process ended."""
    return f"ended with exit code {code}" if code >= 0 else f"was killed by signal {-code}"


class Supervisor:
    """Supervises the daemon of one directory; takes over the signals of this process."""

    def __init__(self, directory: ServiceDirectory, *, in_unit: bool) -> None:
        """Installs the signal handlers. `in_unit` says that this process runs as a systemd unit."""
        self._directory = directory
        self._in_unit = in_unit
        self._stopping = False
        # Each signal writes a byte to this pipe, which ends the sleep in `_wait`.
        self._woken, wake = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(wake)
        signal.signal(signal.SIGCHLD, lambda *_: None)  # Only a signal with a handler writes to the pipe.
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, self._stop)

    def run(self) -> None:
        """Runs the daemon, and restarts it with back-off until it ends for good or the supervisor is told to stop.

        Returns at once if the daemon has another supervisor.
        """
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
        """Waits until the daemon's data directory and mount are there, and returns its definition.

        Returns None if the supervisor is told to stop, or if the service is no longer defined for this machine.
        """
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
        """Starts the daemon through launch.py, and returns its exit code. A stop of the supervisor terminates it."""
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
        """Waits for the end of a daemon that has outlived an earlier supervisor, so that no second one is started.

        If this supervisor is told to stop meanwhile, it passes SIGTERM on to that daemon.
        """
        told = False
        while pid := self._directory.daemon_pid():
            if self._stopping and not told:
                told = True
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGTERM)
            self._wait(0.05 if told else _ORPHAN_LOOK_S)

    def _pause(self, duration_s: float) -> None:
        """Sleeps for the duration, or until the supervisor is told to stop."""
        deadline = time.monotonic() + duration_s
        while not self._stopping and (left_s := deadline - time.monotonic()) > 0:
            self._wait(left_s)

    def _wait(self, timeout_s: float) -> None:
        """Rotates the log if it is too long, and then sleeps until a signal arrives or the timeout has passed."""
        log_file.trim(self._directory.log)
        if select.select([self._woken], [], [], timeout_s)[0]:
            os.read(self._woken, 4096)

    def _stop(self, *_: object) -> None:
        """Handles SIGTERM, SIGINT and SIGHUP: it only sets the flag, and the loop in `run` then stops the daemon."""
        self._stopping = True

    def _say(self, level: str, text: str) -> None:
        log_file.say(self._directory.log, level, text)


def _leave_root_group() -> None:
    """Moves this process from its unit's control group into a child group.

    A control group can pass limits on to the groups of tasks only while no process is in it. The child is named
    `depalma-…/agent` because a monitor takes such a group to lie two levels below its own root.
    """
    with contextlib.suppress(OSError):
        own = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
        root = Path(f"/sys/fs/cgroup{own}")
        if (root / "cgroup.procs").read_text().split() == [str(os.getpid())]:
            group = root / "depalma-service" / "agent"
            group.mkdir(parents=True, exist_ok=True)
            (group / "cgroup.procs").write_text("0")
            os.setxattr(group, "user.oomd_omit", b"1")
