"""A program that asks NVIDIA's driver through NVML. For each line of input it prints a `DriverReading` as JSON.

It is a process of its own because a call may crash, or hang so that its process can never end. It forks for each
reading and never loads the library itself: a loaded library goes on working after an update of the driver, while every
new process, and so every task, meets one that no longer fits the kernel's module.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import msgspec
import pynvml
from msgspec.structs import replace

from depalma.agent.gpus.nvidia import NO_ANSWER
from depalma.agent.gpus.readings import CardReading, DriverReading
from depalma.agent.monitor.namespaces import call
from depalma.model.machines.gpus import Card
from depalma.model.software.driver_requirements import DriverFacts

#: After these errors a card is of no use. Any other error of an optional question only leaves a figure unknown.
_BROKEN = (pynvml.NVML_ERROR_GPU_IS_LOST, pynvml.NVML_ERROR_RESET_REQUIRED)
#: The names by which images require a brand, in the order of NVML's `nvmlBrandType_t`.
_BRANDS = (
    "unknown", "quadro", "tesla", "nvs", "grid", "geforce", "titan", "vapps", "vpc", "vcs", "vws", "cloudgaming",
    "quadrortx", "nvidiartx", "nvidia", "geforcertx", "titanrtx",
)  # fmt: skip
_PR_SET_PDEATHSIG = 1
#: The agent looks at the newest reading once a second, and so may miss one. The next one then covers its time too.
_LEAST_SPAN_US = 3_000_000


def read_driver(since_us: int) -> DriverReading:
    """Returns all cards, with what processes have done since a time of the wall clock."""
    try:
        pynvml.nvmlInit()
        try:
            devices = [_read_device(index, since_us) for index in range(pynvml.nvmlDeviceGetCount())]
            return DriverReading(_numbered(devices))
        finally:
            pynvml.nvmlShutdown()  # while it is open, nobody can reset a card or unload the driver
    except pynvml.NVMLError as error:
        is_updated = error.value == pynvml.NVML_ERROR_LIB_RM_VERSION_MISMATCH
        advice = " The driver was updated; restart the machine." if is_updated else ""
        return DriverReading(problem=f"NVIDIA's driver says: {error}{advice}")


def _numbered(devices: list[list[CardReading]]) -> list[CardReading]:
    """Returns all cards, with their indices unless CUDA counts otherwise, as with MIG or a card that it cannot open."""
    readings = [reading for device in devices for reading in device]
    cards = [each.card for each in readings if each.card is not None and not each.card.is_instance]
    if len(cards) == len(devices):
        for index, card in enumerate(cards):
            readings[index].card = replace(card, cuda_index=index)
    return readings


def _read_device(index: int, since_us: int) -> list[CardReading]:
    """Returns a card, or its instances if MIG is on."""
    try:
        device = pynvml.nvmlDeviceGetHandleByIndex(index)
        names = str(index), pynvml.nvmlDeviceGetUUID(device)
        driver = _driver_facts(device)
        modes = _optional(pynvml.nvmlDeviceGetMigMode, device)
        if not modes or modes[0] != pynvml.NVML_DEVICE_MIG_ENABLE:
            return [_read_card(device, names, driver, since_us)]
        places = range(pynvml.nvmlDeviceGetMaxMigDeviceCount(device))
        instances = [_optional(pynvml.nvmlDeviceGetMigDeviceHandleByIndex, device, place) for place in places]
        return [
            _read_card(each, (*names, pynvml.nvmlDeviceGetUUID(each)), driver, since_us) for each in instances if each
        ]
    except pynvml.NVMLError as error:
        if error.value == pynvml.NVML_ERROR_NO_PERMISSION:
            return []  # tasks could not open it either
        return [CardReading(names=(str(index),), problem=f"NVIDIA's driver says of GPU {index}: {error}")]


def _driver_facts(device: Any) -> DriverFacts | None:
    """Returns what images may require of a card. MIG instances have the facts of their card."""
    version = _optional(pynvml.nvmlSystemGetDriverVersion)
    if not version:
        return None
    cuda = _optional(pynvml.nvmlSystemGetCudaDriverVersion)  # 12040 stands for 12.4.
    brand = _optional(pynvml.nvmlDeviceGetBrand, device)
    capability = _optional(pynvml.nvmlDeviceGetCudaComputeCapability, device)
    return DriverFacts(
        machine=os.uname().machine,
        version=version,
        cuda=f"{cuda // 1000}.{cuda % 1000 // 10}" if cuda else "",
        brand="" if brand is None else _BRANDS[brand if brand < len(_BRANDS) else 0],
        arch=".".join(map(str, capability or ())),
    )


def _read_card(device: Any, names: tuple[str, ...], driver: DriverFacts | None, since_us: int) -> CardReading:
    is_instance = names[-1].startswith("MIG-")
    mode = _optional(pynvml.nvmlDeviceGetComputeMode, device)
    rates = _optional(pynvml.nvmlDeviceGetUtilizationRates, device)
    computing = _optional(pynvml.nvmlDeviceGetComputeRunningProcesses, device)
    drawing = _optional(pynvml.nvmlDeviceGetGraphicsRunningProcesses, device) or []
    memory_by_pid = {each.pid: each.usedGpuMemory for each in (*drawing, *(computing or ()))}
    own_memory = _memory(device, is_instance=is_instance)
    total_bytes, used_bytes = own_memory or (
        os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        sum(size or 0 for size in memory_by_pid.values()),
    )
    samples = defaultdict(list)
    for sample in _optional(pynvml.nvmlDeviceGetProcessUtilization, device, since_us) or ():
        samples[sample.pid].append(max(sample.smUtil, sample.encUtil, sample.decUtil))
    return CardReading(
        names=names,
        card=Card(
            names[-1],
            pynvml.nvmlDeviceGetName(device),
            total_bytes,
            is_instance=is_instance,
            is_exclusive=mode == pynvml.NVML_COMPUTEMODE_EXCLUSIVE_PROCESS,
            driver=driver,
            is_unified=own_memory is None,
            is_prohibited=mode == pynvml.NVML_COMPUTEMODE_PROHIBITED,
        ),
        busy_percent=rates.gpu if rates else None,
        memory_used_bytes=used_bytes,
        memory_by_pid=None if computing is None else memory_by_pid,
        busy_by_pid={pid: sum(percents) / len(percents) for pid, percents in samples.items() if any(percents)},
        drawing_pids=frozenset(each.pid for each in drawing) - {each.pid for each in computing or ()},
    )


def _memory(device: Any, *, is_instance: bool) -> tuple[int, int] | None:
    """Returns the bytes that programs can have of a card, and those that they use; None if it uses the host's."""
    if memory := _optional(pynvml.nvmlDeviceGetMemoryInfo, device, pynvml.nvmlMemory_v2):
        return memory.total - memory.reserved, memory.used
    try:
        memory = pynvml.nvmlDeviceGetMemoryInfo(device)  # an older driver counts its reserve as used
    except pynvml.NVMLError as error:
        if error.value in _BROKEN:
            raise
        is_unified = error.value == pynvml.NVML_ERROR_NOT_SUPPORTED and not is_instance  # a DGX Spark or a Jetson
        return None if is_unified else (0, 0)
    return memory.total, memory.used


def _optional(ask: Callable[..., Any], *arguments: object) -> Any:
    """Calls an NVML function that not every card or driver supports, and returns None if it fails.

    Errors: NVMLError if the card is broken.
    """
    try:
        return ask(*arguments)
    except pynvml.NVMLLibraryMismatchError:  # the driver is older than this function
        return None
    except pynvml.NVMLError as error:
        if error.value in _BROKEN:
            raise
        return None


def _answer(reading: DriverReading) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(reading) + b"\n")
    sys.stdout.flush()


def _answer_once(limit_s: float, since_us: int) -> None:
    """Reads the driver and answers, in a fork that ends with its parent, or by SIGALRM after `limit_s`."""
    call("prctl", _PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.setitimer(signal.ITIMER_REAL, limit_s)
    began_s = time.monotonic()
    reading = read_driver(since_us)
    reading.took_s = time.monotonic() - began_s
    signal.setitimer(signal.ITIMER_REAL, 0)
    _answer(reading)


def main() -> None:
    """Answers until its input ends. Each line is the seconds that the answer may take."""
    since_us = 0
    for line in sys.stdin:
        now_us = time.time_ns() // 1000
        if (child := os.fork()) == 0:
            _answer_once(float(line), min(since_us, now_us - _LEAST_SPAN_US))
            os._exit(0)
        since_us = now_us
        if code := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
            crash = f"NVML cannot be asked: its probe ended with {code}"
            _answer(DriverReading(problem=NO_ANSWER if code == -signal.SIGALRM else crash))


if __name__ == "__main__":
    main()
