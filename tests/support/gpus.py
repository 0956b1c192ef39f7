"""A stand-in for NVIDIA's driver: a small library under the real binding, steered through files."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from depalma import Client, LocalCluster
from tests.support import other_account
from tests.system.calm import CALM, START_S

NO_PERMISSION, GPU_IS_LOST, VERSION_MISMATCH = 4, 15, 18
PROHIBITED, EXCLUSIVE_PROCESS = 2, 3
GEFORCE = 5
_OF_DRIVER = ("LD_LIBRARY_PATH", "CUDA_VISIBLE_DEVICES")


def build_card_user(directory: Path) -> str:
    """Compiles card_user.c, and returns the path of the program."""
    program = directory / "card_user"
    subprocess.run(["gcc", "-o", program, Path(__file__).with_name("card_user.c"), "-ldl"], check=True)
    return str(program)


class Device(NamedTuple):
    """A card, or with the place of its `parent` a MIG instance."""

    uuid: str
    name: str
    gib: int
    parent: int = -1
    error: int = 0
    reserved_mib: int = 0
    compute_mode: int = 0


class Nvml:
    """An agent that has `directory` in its LD_LIBRARY_PATH finds these devices."""

    def __init__(self, directory: Path, *devices: Device) -> None:
        self.directory = directory
        directory.mkdir(exist_ok=True)
        self.replace_library()
        self.plug(*devices)

    def add_compute_libraries(self) -> None:
        """Adds stand-ins for CUDA and HIP."""
        (self.directory / "processes").mkdir()
        (self.directory / "processes").chmod(0o777)
        for library in ("libcuda.so.1", "libamdhip64.so"):
            self._compile("compute_stand_in.c", library)

    def replace_library(self, init_error: int = 0) -> None:
        """Puts a new library in place, as a package manager does. Processes that have loaded the old one keep that."""
        self._compile("nvml_stand_in.c", "libnvidia-ml.so.1", f"-DINIT_ERROR={init_error}")

    def _compile(self, source: str, library: str, *defines: str) -> None:
        options = ["-shared", "-fPIC", f'-DHOME_DIR="{self.directory}"', *defines]
        subprocess.run(["gcc", *options, "-o", self.directory / "built", Path(__file__).with_name(source)], check=True)
        (self.directory / "built").rename(self.directory / library)

    def plug(self, *devices: Device) -> None:
        """Makes these the devices of a working driver, with nothing on them."""
        lines = (
            f"{one.parent} {one.gib << 10} {one.error} {one.reserved_mib} {one.compute_mode} {one.uuid} {one.name}\n"
            for one in devices
        )
        self._write("cards", "".join(lines))
        self._write("use", "")
        self.fail("")

    def set_driver(self, version: str, cuda: int, brand: int = GEFORCE) -> None:
        """Has the driver tell its version, its CUDA (12040 for 12.4) and the brand of all cards."""
        self._write("driver", f"{version} {cuda} {brand}")

    def fail(self, how: str | int) -> None:
        """Makes the driver `hang`, be `slow`, `crash`, or return an error code."""
        self._write("fault", str(how))

    def use(self, pid: int, uuid: str, gib: int, percent: int, kind: str = "C") -> None:
        """Has a process use a device for as long as it lives."""
        with open(self.directory / "use", "a") as file:
            file.write(f"{pid} {uuid} {gib << 10} {percent} {kind}\n")

    def shell_use(self, gib: int, percent: int) -> str:
        """Returns a command by which a shell does that with the device that it was given."""
        return f'echo "$$ $DEPALMA_GPU_UUIDS {gib << 10} {percent} C" >> {self.directory}/use'

    def _write(self, name: str, text: str) -> None:
        (self.directory / "new").write_text(text)
        (self.directory / "new").rename(self.directory / name)


@contextmanager
def cluster_of_account(top: Path, kind: str, *shared: Path) -> Iterator[tuple[LocalCluster, Client]]:
    """Yields a cluster whose one host has no root and this kind of sandbox, and a client of the user `ann`."""
    (top / "agent").mkdir(parents=True)
    settings = CALM | {"run_as": "person" if kind == "accounts" else "agent", "shared_folders": list(map(str, shared))}
    with LocalCluster(1, 1, slots=4, directory=top / "cluster", settings=settings, start_s=START_S) as cluster:
        variables = [f"{name}={os.environ[name]}" for name in _OF_DRIVER if name in os.environ]
        cluster._close_fork_server()  # A fork would ignore the program that changes the account.
        other_account.restart_agent(cluster, "h1", kind, variables)
        with cluster.client() as root, Client(cluster.masters, token=root.add_user("ann").token, ca=cluster.ca) as ann:
            yield cluster, ann
