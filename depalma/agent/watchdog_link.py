"""The agent's link to its watchdog: starts it, tells it how long tasks may live, and replaces it if it dies."""

from __future__ import annotations

import json
import logging
import math
import os
import subprocess
import sys
from pathlib import Path

import depalma
from depalma.agent.monitor import watchdog
from depalma.agent.monitor.fork_exec import memory_file
from depalma.model.machines.lease import CONFIRM_WITHIN_S

log = logging.getLogger(__name__)

_END_S = 2.0


class WatchdogLink:
    """The watchdog of an agent whose directory is `root`. The agent holds the lock of the directory."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.monitor = (0, 0)  #: its process id, and when it started
        self.confirmations = memory_file(b"confirmations")  #: the monitor writes there, and the watchdog reads
        self._process: subprocess.Popen[bytes] | None = None
        self._logged_missing = False  #: it could not be started, and that was logged

    def hold(self, until_s: float, lease_until_s: float = 0.0, issued_s: float = 0.0) -> None:
        """Tells until when tasks may live (CLOCK_BOOTTIME), 0 if there are none. To be called before any task starts.

        If they may outlive the host's lease, the other two are of the `Deadlines` that the monitor has to confirm.
        As long as no watchdog can be started, agent and monitor hold the lease alone.
        """
        problem: OSError | None = None
        for _ in range(2):
            try:
                if self._process is None or self._process.poll() is not None:
                    self._start()
                self._tell(until_s, lease_until_s, issued_s)
                self._logged_missing = False
                return
            except OSError as error:
                problem = error
                if self._process is None:
                    break
                # It has just died. Or it was stopped for hours and its pipe is full: it would act on an old message.
                self._end()
        self._log_missing(problem)

    def _log_missing(self, error: OSError | None) -> None:
        if not self._logged_missing:
            log.error("there is no watchdog: %s", error)
        self._logged_missing = True

    def dismiss(self) -> None:
        """Ends the watchdog in order, by a deadline of NaN, so that it kills nothing. One that lingers is killed."""
        if self._process is None:
            return
        try:
            self._tell(math.nan)
            self._process.wait(_END_S)
        except (OSError, subprocess.TimeoutExpired) as error:
            log.debug("the watchdog is dead or stopped: %s", error)
        self._end()

    def _start(self) -> None:
        """Starts a watchdog process, in place of a dead one if there was one. Errors: OSError."""
        if self._process is not None:
            log.warning("the watchdog is dead; a new one is started")
            self._end()
        # `ps` shows neither the package nor the directory, and if possible another name of the interpreter: whoever
        # kills agents by name does not match it.
        python = getattr(sys, "_base_executable", "") or sys.executable
        source = os.open(watchdog.__file__, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._process = subprocess.Popen(
                [python, "-I", "-S", f"/dev/fd/{source}"],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=(source, self.confirmations),
                start_new_session=True,
                env={},
                cwd="/",
                bufsize=0,
            )
        finally:
            os.close(source)
        where = {"package": str(Path(depalma.__file__).parent.parent), "root": str(self._root), "agent": os.getpid()}
        where |= {"confirmations": self.confirmations, "patience_s": CONFIRM_WITHIN_S}
        stdin = self._process.stdin
        assert stdin is not None
        os.set_blocking(stdin.fileno(), False)
        os.write(stdin.fileno(), json.dumps(where).encode() + b"\n")

    def _tell(self, until_s: float, lease_until_s: float = 0.0, issued_s: float = 0.0) -> None:
        """Writes the deadlines and the monitor's identity to the watchdog. Errors: BrokenPipeError, BlockingIOError."""
        assert self._process is not None
        assert self._process.stdin is not None
        os.write(self._process.stdin.fileno(), watchdog.MESSAGE.pack(until_s, *self.monitor, lease_until_s, issued_s))

    def _end(self) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._process.kill()
        self._process.wait()
        self._process = None
