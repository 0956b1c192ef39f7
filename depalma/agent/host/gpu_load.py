"""Measures the load of GPUs. A host without any pays for one look at the start.

The programs and drivers that are asked may hang for ever. So a thread asks them, and nothing waits for it.
"""

from __future__ import annotations

import csv
import logging
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Callable
from math import inf
from pathlib import Path

from depalma.agent.monitor.process_tree import read
from depalma.model import GpuLoad

log = logging.getLogger(__name__)

PERIOD_S = 10.0
_ANSWER_S = 20.0  #: without persistence mode the driver first starts each GPU
_MIB = 1024 * 1024
_QUERY = ("--query-gpu=name,utilization.gpu,memory.used,memory.total", "--format=csv,noheader,nounits")


class GpuMeter:
    """The newest load of each GPU."""

    def __init__(self, program: str = "nvidia-smi", cards: Path = Path("/sys/class/drm")) -> None:
        self._latest: tuple[GpuLoad, ...] = ()
        self._latest_s = 0.0
        self._stop = threading.Event()
        self._works = True
        self._failure = ""
        self._most = 0
        self._asked_s = inf  #: since when a question is open
        found = shutil.which(program)
        self._asks: list[Callable[[], list[GpuLoad]]] = [] if found is None else [lambda: _nvidia(found)]
        amd = sorted(cards.glob("card[0-9]*/device/gpu_busy_percent"))
        if amd:
            self._asks.append(lambda: [gpu for path in amd if (gpu := _amd(path.parent)) is not None])

    @property
    def latest(self) -> tuple[GpuLoad, ...]:
        """Returns the newest answer; nothing once there has been none for a while."""
        return self._latest if time.monotonic() - self._latest_s < 3 * PERIOD_S else ()

    def problem(self) -> str:
        """Returns what is wrong with the GPUs or their driver; empty if nothing is known."""
        return (
            "the driver of the GPUs does not answer"
            if time.monotonic() > self._asked_s + 2 * _ANSWER_S
            else self._failure
        )

    def start(self) -> None:
        """Begins to measure, if there is a GPU."""
        if self._asks:
            threading.Thread(target=self._run, name="gpu-meter", daemon=True).start()

    def stop(self) -> None:
        """Ends the thread after its current question; does not wait for it."""
        self._stop.set()

    def _run(self) -> None:
        while not self._stop.is_set():
            errors: list[str] = []
            self._asked_s = time.monotonic()
            self._latest = tuple(gpu for ask in self._asks for gpu in self._answer(ask, errors))
            self._asked_s = inf
            self._most = max(self._most, len(self._latest))
            self._failure = self._describe_failure(errors)
            self._latest_s = time.monotonic()
            self._stop.wait(PERIOD_S)

    def _describe_failure(self, errors: list[str]) -> str:
        answering = len(self._latest)
        if 0 < answering == self._most:
            return ""  # an error can only be that of a driver whose cards this host does not have
        if errors:
            return errors[0]
        return f"only {answering} of {self._most} GPUs answer" if self._most else ""

    def _answer(self, ask: Callable[[], list[GpuLoad]], errors: list[str]) -> list[GpuLoad]:
        try:
            found = ask()
            self._works = True
            return found
        except (OSError, ValueError, subprocess.SubprocessError) as error:
            if self._works:  # once, not every ten seconds
                log.warning("the load of GPUs is not known: %s", error)
            self._works = False
            errors.append(" ".join(str(error).split()))
            return []


def _nvidia(program: str) -> list[GpuLoad]:
    """Asks the driver's own program. Errors: OSError, SubprocessError, ValueError."""
    done = subprocess.run(
        [program, *_QUERY], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=_ANSWER_S, check=False
    )
    if done.returncode != 0:
        raise ValueError(f"{program} ended with {done.returncode}: {(done.stdout or done.stderr).strip()[:200]}")
    if broken := re.search(
        r"GPU requires reset|GPU is lost|Unable to determine the device.*", done.stdout + done.stderr
    ):
        raise ValueError(f"{program} says: {broken[0]}")
    rows = list(csv.reader(done.stdout.splitlines(), skipinitialspace=True))
    if any(len(row) != 4 for row in rows):
        raise ValueError(f"{program} says {done.stdout.strip()[:200]!r}; a name and three numbers were asked for")
    return [GpuLoad(row[0], _number(row[1]), int(_number(row[2]) * _MIB), int(_number(row[3]) * _MIB)) for row in rows]


def _number(text: str) -> float:
    """Returns a number; 0 for what a card does not report (`[N/A]`)."""
    return float(text) if text.replace(".", "", 1).isdigit() else 0.0


def _amd(device: Path) -> GpuLoad | None:
    """Returns the load of a card; None if it does not answer."""
    # The driver refuses to tell the load of a card that sleeps to save power. It may fall asleep between two reads.
    busy = b"0" if _is_asleep(device) else read(f"{device}/gpu_busy_percent").strip()
    if not busy.isdigit():
        if not _is_asleep(device):
            return None
        busy = b"0"
    name = read(f"{device}/product_name").decode(errors="replace").strip() or f"AMD {device.parent.name}"
    used, total = (read(f"{device}/mem_info_vram_{what}").strip() or b"0" for what in ("used", "total"))
    return GpuLoad(name, float(busy), int(used), int(total))


def _is_asleep(device: Path) -> bool:
    return read(f"{device}/power/runtime_status").strip() in (b"suspending", b"suspended", b"resuming")
