"""A lab whose machines have disks of their own, so that a power cut loses what was not synced."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import Any

from chaos.lab.cluster import LabCluster
from chaos.mounts import MountedFileSystems, power_cut
from chaos.network import Network

_DISK_MIB = 256


class LabWithDisks(LabCluster):
    """The directory of each daemon is a disk. Like virtual machines, the hosts cannot prove that they have rebooted."""

    def __init__(self, network: Network, directory: Path, mounts: MountedFileSystems, **options: Any) -> None:
        super().__init__(network, directory, **options)
        self._mounts = mounts
        for name in (*self.masters, *self.agents):
            self._mount(name)

    def cut_power(self, *names: str) -> None:
        """Switches off these machines, or else all, at the same moment. They stay off until `start`."""
        doomed = list(filter(self.running, names or (*self.masters, *self.agents)))
        masters, hosts = ([name for name in doomed if name in kind] for kind in (self.masters, self.agents))
        self.signal(signal.SIGSTOP, *masters)  # They must not record that their hosts go.
        self.power_off(*hosts)
        self.kill(*masters)
        for name in (*masters, *hosts):
            power_cut(self._image(name), self._image(name).with_suffix(".cut"))
        for name in (*masters, *hosts):
            self._mounts.unmount(self.folder(name))
            self._image(name).with_suffix(".cut").replace(self._image(name))
            self._mount(name)

    def replace_disk(self, name: str) -> None:
        """Gives an empty disk to a machine that is off."""
        self._mounts.unmount(self.folder(name))
        self._image(name).unlink()
        self._mount(name)

    def _image(self, name: str) -> Path:
        return self.directory / f"{name}.img"

    def _mount(self, name: str) -> None:
        self._mounts.disk(self.folder(name), self._image(name), size_mib=_DISK_MIB)
        self.folder(name).chmod(0o700)
