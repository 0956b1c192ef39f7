"""Reads AMD's cards from the files of the kernel's compute driver (KFD), as ROCm does."""

from __future__ import annotations

import os
from collections import Counter
from pathlib import Path

from depalma.agent.gpus.readings import CardReading, DriverReading
from depalma.agent.monitor.process_tree import read
from depalma.model.machines.gpus import Card

_KFD = "sys/class/kfd/kfd"
#: The graphics inside a desktop processor have at most this much memory. Nobody who asks for a GPU means them.
_INTEGRATED_BYTES = 2 * 1024**3
#: gfx1150 and gfx1151 (Strix Point and Strix Halo) compute in the system's memory, which the driver maps as GTT.
_UNIFIED_VERSIONS = (110_500, 110_501)


def is_installed(root: Path) -> bool:
    """Returns whether the driver is loaded. `root` is `/`, except in tests."""
    return (root / _KFD).exists()


def read_driver(root: Path) -> DriverReading:
    """Returns the cards that this account may open, in ROCm's order. Integrated graphics only keep their place."""
    nodes = {}
    for node in sorted((root / _KFD).glob("topology/nodes/[0-9]*"), key=lambda path: int(path.name)):
        lines = (line.partition(" ") for line in _text(node / "properties").splitlines())
        properties = Counter({name: int(value) for name, _, value in lines if value.isdecimal()})
        device_file = root / f"dev/dri/renderD{properties['drm_render_minor']}"
        if properties["simd_count"] and os.access(device_file, os.R_OK | os.W_OK):
            nodes[node] = properties
    ids = Counter(properties["unique_id"] for properties in nodes.values())
    cards = []
    for index, (node, properties) in enumerate(nodes.items()):
        unique_id = properties["unique_id"]  # some cards have none, and the partitions of a card may share one
        name = f"GPU-{unique_id:016x}" if unique_id and ids[unique_id] == 1 else str(index)
        cards.append(_read_card(root, node, properties, (str(index), name)))
    return DriverReading(cards)


def _read_card(root: Path, node: Path, properties: Counter[str], names: tuple[str, str]) -> CardReading:
    """Reads the model, load and memory of one AMD card from sysfs. Integrated graphics get only their names."""
    device = root / f"sys/class/drm/renderD{properties['drm_render_minor']}/device"
    version = properties["gfx_target_version"]
    pools = ("vram", "gtt") if version in _UNIFIED_VERSIONS else ("vram",)
    memory_bytes, pool = max((_number(device / f"mem_info_{each}_total") or 0, each) for each in pools)
    if 0 < memory_bytes <= _INTEGRATED_BYTES:
        return CardReading(names=names)
    # The driver refuses to tell the load of a card that sleeps to save power. It may fall asleep between two reads.
    busy = 0 if _is_asleep(device) else _number(device / "gpu_busy_percent")
    if busy is None and (device / "gpu_busy_percent").exists() and not _is_asleep(device):
        return CardReading(names=names, problem=f"AMD's GPU {names[0]} does not answer")
    architecture = f"gfx{version // 10_000}{version // 100 % 100:x}{version % 100:x}" if version else ""
    model = f"{_text(device / 'product_name') or 'AMD'} {architecture}".strip()
    files = (root / _KFD).glob(f"proc/[0-9]*/vram_{_text(node / 'gpu_id')}")
    return CardReading(
        names=names,
        card=Card(names[1], model, memory_bytes, "amd", is_unified=pool == "gtt"),
        busy_percent=busy,
        memory_used_bytes=_number(device / f"mem_info_{pool}_used") or 0,
        memory_by_pid={int(file.parent.name): size for file in files if (size := _number(file))},
    )


def _is_asleep(device: Path) -> bool:
    return _text(device / "power/runtime_status") in ("suspending", "suspended", "resuming")


def _text(file: Path) -> str:
    return read(str(file)).decode(errors="replace").strip()


def _number(file: Path) -> int | None:
    text = _text(file)
    return int(text) if text.isdecimal() else None
