"""Machines with the userland of a distribution, an account without root, and one home directory for all of them."""

from __future__ import annotations

import os
import uuid
from collections.abc import Mapping
from pathlib import Path

from chaos.network import Network
from chaos.sshd import SshMachines

USER, USER_ID = "lab", 4242
#: Runs in namespaces of the machine's own. The userland stays as it is, below an overlay.
_BOOT = """
set -e
userland=$1 own=$2 common=$3 user=$4 id=$5 shell=$6; shift 6
mount -t tmpfs none "$own/layers"; cd "$own/layers"; mkdir upper work root
mount -t overlay -o "lowerdir=$userland,upperdir=upper,workdir=work" none root; cd root
mount --bind /dev dev; mount -t tmpfs none dev/shm
mkdir -p "./$common" "home/$user" run/sshd
mount --bind "$common" "./$common"; mount --bind "$common/home" "home/$user"
mount -t sysfs -o ro none sys; mount -t proc none proc
mount --bind "$own/boot_id" proc/sys/kernel/random/boot_id
tr -d - <"$own/boot_id" >etc/machine-id; hostname "${own##*/}"; : >etc/resolv.conf
chroot . useradd --uid "$id" --password '*' --shell "/usr/bin/$shell" "$user"
exec chroot . /usr/sbin/sshd -o "SetEnv=HOME=/home/$user" "$@"
"""


class UserlandMachines(SshMachines):
    """`userlands`: for each machine a directory that debootstrap has made. Stopping a machine's sshd switches it
    off."""

    user = USER

    def __init__(
        self, network: Network, directory: Path, userlands: Mapping[str, Path], shells: Mapping[str, str]
    ) -> None:
        super().__init__(network, directory, shells=shells)
        self._userlands = userlands

    def home(self, name: str) -> Path:
        """Returns the home directory that all machines mount."""
        return self._directory / "home"

    def _program(self, name: str) -> list[str]:
        own = self._directory / name
        (own / "layers").mkdir(parents=True, exist_ok=True)
        (own / "boot_id").write_text(f"{uuid.uuid4()}\n")
        self._directory.chmod(0o711)  # sshd reads the authorized keys as the user
        os.chown(self.home(name), USER_ID, USER_ID)
        words = self._userlands[name], own, self._directory, USER, USER_ID, self._shells[name]
        return ["unshare", "--mount", "--uts", "--pid", "--kill-child", "sh", "-c", _BOOT, "boot", *map(str, words)]
