"""A program that asks NVIDIA's driver through NVML. For each line of input it prints a `DriverReading` as JSON.

It is a process of its own because a call may crash, or hang so that its process can never end.
"""

from __future__ import annotations

import signal
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import msgspec
import pynvml

from depalma.agent.gpus.readings import CardReading, DriverReading
from depalma.model.cards import Card

#: After these errors a card is of no use. Any other error of an optional question only leaves a figure unknown.
_BROKEN = (pynvml.NVML_ERROR_GPU_IS_LOST, pynvml.NVML_ERROR_RESET_REQUIRED)


def read_driver(since_us: int) -> DriverReading:
    """Returns all cards, with what processes have done since a time of the wall clock."""
    try:
        pynvml.nvmlInit()
        try:
            indices = range(pynvml.nvmlDeviceGetCount())
            return DriverReading([card for index in indices for card in _read_device(index, since_us)])
        finally:
            pynvml.nvmlShutdown()  # while it is open, nobody can reset a card or unload the driver
    except pynvml.NVMLError as error:
        return DriverReading(problem=f"NVIDIA's driver says: {error}")


def _read_device(index: int, since_us: int) -> list[CardReading]:
    """Returns a card, or its instances if MIG is on."""
    try:
        device = pynvml.nvmlDeviceGetHandleByIndex(index)
        names = str(index), pynvml.nvmlDeviceGetUUID(device)
        modes = _optional(pynvml.nvmlDeviceGetMigMode, device)
        if not modes or modes[0] != pynvml.NVML_DEVICE_MIG_ENABLE:
            return [_read_card(device, names, since_us)]
        places = range(pynvml.nvmlDeviceGetMaxMigDeviceCount(device))
        instances = [_optional(pynvml.nvmlDeviceGetMigDeviceHandleByIndex, device, place) for place in places]
        return [_read_card(each, (*names, pynvml.nvmlDeviceGetUUID(each)), since_us) for each in instances if each]
    except pynvml.NVMLError as error:
        if error.value == pynvml.NVML_ERROR_NO_PERMISSION:
            return []  # tasks could not open it either
        return [CardReading(names=(str(index),), problem=f"NVIDIA's driver says of GPU {index}: {error}")]


def _read_card(device: Any, names: tuple[str, ...], since_us: int) -> CardReading:
    memory = _optional(pynvml.nvmlDeviceGetMemoryInfo, device)
    rates = _optional(pynvml.nvmlDeviceGetUtilizationRates, device)
    computing = _optional(pynvml.nvmlDeviceGetComputeRunningProcesses, device)
    drawing = _optional(pynvml.nvmlDeviceGetGraphicsRunningProcesses, device) or []
    samples = defaultdict(list)
    for sample in _optional(pynvml.nvmlDeviceGetProcessUtilization, device, since_us) or ():
        samples[sample.pid].append(max(sample.smUtil, sample.encUtil, sample.decUtil))
    return CardReading(
        names=names,
        card=Card(names[-1], pynvml.nvmlDeviceGetName(device), memory.total if memory else 0),
        busy_percent=rates.gpu if rates else None,
        memory_used_bytes=memory.used if memory else 0,
        memory_by_pid=None if computing is None else {each.pid: each.usedGpuMemory for each in (*drawing, *computing)},
        busy_by_pid={pid: sum(percents) / len(percents) for pid, percents in samples.items() if any(percents)},
        drawing_pids=frozenset(each.pid for each in drawing) - {each.pid for each in computing or ()},
    )


def _optional(ask: Callable[..., Any], *arguments: object) -> Any:
    """Returns an answer that not every card and driver gives, or None. Errors: NVMLError if the card is broken."""
    try:
        return ask(*arguments)
    except pynvml.NVMLLibraryMismatchError:  # the driver is older than this function
        return None
    except pynvml.NVMLError as error:
        if error.value in _BROKEN:
            raise
        return None


def main() -> None:
    """Answers until its input ends. Each line is the seconds that the answer may take, or SIGALRM ends the process."""
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    since_us = 0
    for line in sys.stdin:
        signal.setitimer(signal.ITIMER_REAL, float(line))
        now_us = time.time_ns() // 1000
        reading, since_us = read_driver(since_us), now_us
        signal.setitimer(signal.ITIMER_REAL, 0)
        sys.stdout.buffer.write(msgspec.json.encode(reading) + b"\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
