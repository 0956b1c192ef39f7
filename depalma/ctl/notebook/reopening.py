"""What to type to go on with a notebook whose job has ended."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from depalma.client.routes.json_types import AskedJson

_MIB = 1 << 20


def reopening_advice(asked: AskedJson, root: Path) -> str:
    """Returns advice with the command line for a new notebook like the ended one, whose files are in `root`."""
    project, image = asked.get("project") or {}, asked.get("image") or {}
    options = {
        "--project": "source" in project and root != Path.cwd() and os.path.relpath(root),
        "--cpus": asked.get("cpus", 1) != 1 and f"{asked['cpus']:g}",
        "--memory": _size(asked.get("memory_bytes") or 0),
        "--gpus": asked.get("gpus"),
        "--gpu-memory": _size(asked.get("gpu_memory_bytes") or 0),
        "--gpu-model": asked.get("gpu_model"),
        "--group": asked.get("group"),
        "--image": image.get("reference"),
        "--python": not image and project.get("interpreter"),
    }
    words = ["depalmactl", "notebook"]
    for flag, value in options.items():
        if value:
            words += [flag, str(value)]
    for data in asked.get("data") or ():
        words += ["--data", f"{data['name']}={data['path']}" if data.get("path") else data["name"]]
    return f"to open its files again, start a new notebook, and repeat any --with: {shlex.join(words)}"


def _size(size_bytes: int) -> str:
    """Returns a size as the value of an option, such as `512M` or `8G`, or "" for less than 1 MiB."""
    mebibytes = size_bytes // _MIB
    if not mebibytes:
        return ""
    return f"{mebibytes}M" if mebibytes % 1024 else f"{mebibytes // 1024}G"
