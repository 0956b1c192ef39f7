"""A stand-in for NVIDIA's driver: a small library under the real binding, steered through files."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import NamedTuple

GPU_IS_LOST, VERSION_MISMATCH = 15, 18


class Device(NamedTuple):
    """A card, or with the place of its `parent` a MIG instance."""

    uuid: str
    name: str
    gib: int
    parent: int = -1
    error: int = 0


class Nvml:
    """An agent that has `directory` in its LD_LIBRARY_PATH finds these devices."""

    def __init__(self, directory: Path, *devices: Device) -> None:
        self.directory = directory
        directory.mkdir(exist_ok=True)
        source, library = Path(__file__).with_name("nvml_stand_in.c"), directory / "libnvidia-ml.so.1"
        subprocess.run(["gcc", "-shared", "-fPIC", f'-DHOME_DIR="{directory}"', "-o", library, source], check=True)
        self.plug(*devices)

    def plug(self, *devices: Device) -> None:
        """Makes these the devices of a working driver, with nothing on them."""
        lines = (f"{one.parent} {one.gib << 10} {one.error} {one.uuid} {one.name}\n" for one in devices)
        self._write("cards", "".join(lines))
        self._write("use", "")
        self.fail("")

    def fail(self, how: str | int) -> None:
        """Makes the driver `hang`, `crash`, or return an error code."""
        self._write("fault", str(how))

    def use(self, pid: int, uuid: str, gib: int, percent: int, kind: str = "C") -> None:
        """Has a process use a device for as long as it lives."""
        with open(self.directory / "use", "a") as file:
            file.write(f"{pid} {uuid} {gib << 10} {percent} {kind}\n")

    def shell_use(self, gib: int, percent: int) -> str:
        """Returns a command by which a shell does that with the device that it was given."""
        return f'echo "$$ $CUDA_VISIBLE_DEVICES {gib << 10} {percent} C" >> {self.directory}/use'

    def _write(self, name: str, text: str) -> None:
        (self.directory / "new").write_text(text)
        (self.directory / "new").rename(self.directory / name)
