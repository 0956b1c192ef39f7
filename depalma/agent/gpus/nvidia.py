"""Reads NVIDIA's cards through the process of `nvml_probe.py`."""

from __future__ import annotations

import ctypes
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import msgspec

from depalma.agent.gpus.readings import DriverReading

ANSWER_S = 20.0
#: Without persistence mode the driver first starts each card, which may take so long.
_CARD_START_S = 3.0
_LOAD_UVM = ("nvidia-modprobe", "-u", "-c=0")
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

    def __init__(self, root: Path) -> None:
        self._devices = root / "dev"
        self._probe: subprocess.Popen[bytes] | None = None
        #: What a reading may take besides ANSWER_S.
        self.start_s = _CARD_START_S * len(list(self._devices.glob("nvidia[0-9]*")))

    def read(self) -> DriverReading:
        """Returns a reading of all cards from the probe process, which is restarted if needed. Blocks."""
        if self._probe is not None and self._probe.poll() is not None:
            self.close()  # an agent that is cut off kills all that it has started
        try:
            reading = self._ask()
        except (OSError, msgspec.DecodeError) as error:
            self.close()
            return DriverReading(problem=f"NVML cannot be asked: {error}")
        if self._lacks_uvm(reading):
            # The first CUDA program would load the module by this set-uid program, which a sandbox does not allow.
            with suppress(OSError, subprocess.TimeoutExpired):
                subprocess.run(_LOAD_UVM, capture_output=True, timeout=ANSWER_S, check=False)
            if self._lacks_uvm(reading):
                reading.problem = f"CUDA needs /dev/nvidia-uvm, which is missing; run as root: {' '.join(_LOAD_UVM)}"
        return reading

    def _lacks_uvm(self, reading: DriverReading) -> bool:
        """Returns whether CUDA needs /dev/nvidia-uvm here, and that is missing.

        Neither WSL, which has no `nvidiactl`, nor a Jetson, whose UUID has no prefix, needs that module.
        """
        needs_it = any(each.names[-1].startswith(("GPU-", "MIG-")) for each in reading.cards)
        return needs_it and (self._devices / "nvidiactl").exists() and not (self._devices / "nvidia-uvm").exists()

    def _ask(self) -> DriverReading:
        """Starts the probe process if there is none, sends it a time limit, and returns its reading."""
        if self._probe is None:
            argv = [sys.executable, "-P", "-m", "depalma.agent.gpus.nvml_probe"]
            self._probe = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        assert self._probe.stdin is not None
        assert self._probe.stdout is not None
        self._probe.stdin.write(b"%f\n" % (ANSWER_S + self.start_s))
        self._probe.stdin.flush()
        return msgspec.json.decode(self._probe.stdout.readline(), type=DriverReading)

    def interrupt(self) -> None:
        """Kills the probe without waiting for it. Any thread may call this."""
        if (probe := self._probe) is not None:
            probe.kill()

    def close(self) -> None:
        """Ends the probe, and waits for it."""
        probe, self._probe = self._probe, None
        if probe is not None:
            with suppress(BrokenPipeError), probe:
                probe.kill()
