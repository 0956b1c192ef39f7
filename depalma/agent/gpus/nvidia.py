"""Reads NVIDIA's cards through the process of `nvml_probe.py`."""

from __future__ import annotations

import ctypes
import signal
import subprocess
import sys
from contextlib import suppress

import msgspec

from depalma.agent.gpus.readings import DriverReading

#: Without persistence mode the driver first starts each GPU.
ANSWER_S = 20.0
NO_ANSWER = "the driver of the GPUs does not answer"


def is_installed() -> bool:
    """Returns whether this host has NVML. Loading the library does not yet talk to the driver."""
    try:
        ctypes.CDLL("libnvidia-ml.so.1")
    except OSError:
        return False
    return True


class NvidiaDriver:
    """There is one probe at a time: while one hangs in the kernel, `read` blocks and starts no other."""

    def __init__(self) -> None:
        self._probe: subprocess.Popen[bytes] | None = None

    def read(self) -> DriverReading:
        """Returns what the driver says now."""
        if self._probe is not None and self._probe.poll() is not None:
            self.close()  # an agent that is cut off kills all that it has started
        try:
            reading = self._ask()
        except (OSError, msgspec.DecodeError) as error:
            code = self.close()
            cause = f"its probe ended with {code}" if code else error
            return DriverReading(problem=NO_ANSWER if code == -signal.SIGALRM else f"NVML cannot be asked: {cause}")
        if reading.problem:
            self.close()  # after an update of the driver, only a new process gets the new library
        return reading

    def _ask(self) -> DriverReading:
        if self._probe is None:
            argv = [sys.executable, "-P", "-m", "depalma.agent.gpus.nvml_probe"]
            self._probe = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        assert self._probe.stdin is not None
        assert self._probe.stdout is not None
        self._probe.stdin.write(b"%f\n" % ANSWER_S)
        self._probe.stdin.flush()
        return msgspec.json.decode(self._probe.stdout.readline(), type=DriverReading)

    def interrupt(self) -> None:
        """Kills the probe without waiting for it. Any thread may call this."""
        if (probe := self._probe) is not None:
            probe.kill()

    def close(self) -> int:
        """Ends the probe, waits for it, and returns its exit code."""
        probe, self._probe = self._probe, None
        if probe is None:
            return 0
        with suppress(BrokenPipeError), probe:
            probe.kill()
        return probe.returncode
