"""A machine that boots and loses its power: a real systemd or cron, sshd, and an account without permissions.

It has namespaces and a disk of its own. Of this machine it sees the programs, read-only, and it can change neither
accounts, units and crontabs nor the clock and the kernel's settings.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shlex
import shutil
import signal
import struct
import subprocess
import sys
import uuid
from pathlib import Path
from typing import Literal

import depalma
from chaos.marks import is_left_over, mark
from chaos.mounts import power_cut
from chaos.network import Network
from chaos.shell import run
from chaos.waiting import wait_until
from depalma.agent.monitor.cgroups import own_places

#: What starts programs at boot. `no-linger`: systemd, which refuses lingering, and cron.
Init = Literal["systemd", "cron", "both", "no-linger"]
USER, UID, HOME = "ada", 4242, "/home/ada"
_SERVICES = {"systemd": "dbus systemd-logind ssh", "cron": ""}
_SERVICES["both"] = _SERVICES["no-linger"] = _SERVICES["systemd"] + " cron"
_COPIED = ("alternatives", "group", "ld.so.cache", "login.defs", "os-release", "pam.d", "passwd", "security")
_EXT4_SHUTDOWN, _WITHOUT_FLUSH, _LOOP_MAJOR = 0x8004587D, 2, 7
_BOOT = """
mount -o loop,commit=30,noatime "$0/disk" "$0/root"
cd "$0/root"
for folder in "$@"; do mkdir -p ".$folder"; mount -o bind,ro "$folder" ".$folder"; done
[ ! -e "$0/homes" ] || mount --bind "$0/homes" home
mount -t proc proc proc
mount -o bind,ro proc/sys proc/sys
mount -o bind,ro "$0/boot_id" proc/sys/kernel/random/boot_id
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
for folder in dev run; do mount -t tmpfs -o mode=755 tmpfs $folder; done
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty /dev/fd dev
mkdir -p run/sshd old
hostname -F etc/hostname
pivot_root . old
umount -l /old
mount --make-rshared /
exec setpriv --bounding-set -sys_time,-sys_module,-sys_boot,-sys_rawio,-syslog,-audit_control /bin/sh /etc/init
"""


class Workstation:
    """One host of the network. `keys` holds `host_key` and `user_key.pub`; `homes` is shared with other machines."""

    def __init__(
        self, network: Network, name: str, directory: Path, init: Init, keys: Path, homes: Path | None = None
    ) -> None:
        self.name = name
        self._network = network
        self._directory = directory
        self._group = Path(own_places()["v2"]) / f"{mark()}{name}"
        self._process: subprocess.Popen[bytes] | None = None
        tree = directory / "tree"
        _make_tree(tree, name, keys)
        _make_init(tree, init)
        if homes:
            (directory / "homes").symlink_to(homes)
        home = (homes or tree / "home") / USER
        home.mkdir(parents=True, exist_ok=True)
        os.chown(home, UID, UID)
        (directory / "root").mkdir()
        run("mkfs.ext4", "-q", "-d", str(tree), str(directory / "disk"), "512M")
        shutil.rmtree(tree)

    def power_on(self) -> None:
        """Begins to boot."""
        (self._directory / "boot_id").write_text(f"{uuid.uuid4()}\n")
        self._group.mkdir()
        programs = sorted({"/usr", sys.base_prefix, sys.prefix, str(Path(depalma.__file__).parents[1])})
        enter = ["sh", "-ec", 'echo 0 >"$0/cgroup.procs"; exec "$@"', str(self._group)]
        unshare = ["unshare", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--kill-child"]
        with (self._directory / "console").open("ab") as console:
            self._process = subprocess.Popen(
                self._network.inside(self.name, *enter, *unshare, "sh", "-ec", _BOOT, str(self._directory), *programs),
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                env={"PATH": "/usr/sbin:/usr/bin", "container": "other"},
                start_new_session=True,
                umask=0o022,
            )

    def wait(self) -> None:
        """Returns when it has booted."""
        wait_until(self._has_booted, within_s=120, what=f"{self.name} boots", every_s=0.1)

    def _has_booted(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, (self._directory / "console").read_text()
        return bool(self._init_pid()) and self.path("/run/workstation-sshd.pid").exists()

    def _init_pid(self) -> str:
        assert self._process is not None
        pid = self._process.pid
        return run("pgrep", "-P", str(pid), check=False).strip()

    def path(self, inside: str) -> Path:
        """Returns one of its files, while it runs."""
        return Path(f"/proc/{self._init_pid()}/root{inside}")

    def as_root(self, script: str) -> str:
        """Runs shell commands there, without a login, and returns their output. Errors: ToolFailed."""
        self.wait()  # before that, its first process still sees this machine's files
        on_its_bus = ("env", "-u", "DBUS_SYSTEM_BUS_ADDRESS")
        return run("nsenter", "--all", "--target", self._init_pid(), *on_its_bus, "sh", "-ec", script, timeout_s=120)

    def freeze(self) -> None:
        """Stops all its processes, so that several machines can lose their power in the same moment."""
        (self._group / "cgroup.freeze").write_text("1")

    def cut_power(self) -> None:
        """Ends all its processes, and loses what they wrote and did not sync."""
        self.freeze()
        root = os.open(self.path("/"), os.O_RDONLY)
        try:
            device = os.fstat(root).st_dev
            backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
            if os.major(device) != _LOOP_MAJOR or not backing.read_text().endswith(f"/{self._directory.name}/disk\n"):
                raise RuntimeError(f"{self.name} does not run on its own disk yet")
            fcntl.ioctl(root, _EXT4_SHUTDOWN, struct.pack("I", _WITHOUT_FLUSH))
        finally:
            os.close(root)
        self.close()
        # A new file, since the kernel frees the old one's loop device in its own time.
        power_cut(self._directory / "disk", self._directory / "disk.cut")
        os.replace(self._directory / "disk.cut", self._directory / "disk")

    def close(self) -> None:
        """Ends all its processes."""
        if self._process is None:
            return
        if pid := self._init_pid():
            os.kill(int(pid), signal.SIGKILL)
        (self._group / "cgroup.kill").write_text("1")
        self._process.kill()
        self._process.wait()
        self._process = None
        wait_until(lambda: _remove(self._group), within_s=120, what=f"{self.name} is off", every_s=0.05)


def _remove(group: Path) -> bool:
    for directory, _, _ in os.walk(group, topdown=False):
        with contextlib.suppress(OSError):
            os.rmdir(directory)
    return not group.exists()


def sweep() -> None:
    """Ends the machines of killed runs."""
    for group in Path(own_places()["v2"]).iterdir():
        if is_left_over(group.name):
            with contextlib.suppress(OSError):  # another run sweeps too
                (group / "cgroup.kill").write_text("1")
            _remove(group)


def _make_tree(tree: Path, name: str, keys: Path) -> None:
    for directory in ("dev", "etc/ssh", "home", "proc", "run", "sys", "tmp", "var/tmp", "var/lib/systemd", "var/spool"):
        (tree / directory).mkdir(parents=True)
    for directory in ("tmp", "var/tmp"):
        (tree / directory).chmod(0o1777)
    for directory in ("bin", "sbin", "lib", "lib64"):
        (tree / directory).symlink_to(f"usr/{directory}")
    (tree / "var/run").symlink_to("../run")
    crontabs = tree / "var/spool/cron/crontabs"
    crontabs.mkdir(parents=True)
    shutil.chown(crontabs, group="crontab")
    crontabs.chmod(0o1730)
    run("cp", "-a", *(f"/etc/{file}" for file in _COPIED), str(tree / "etc"))
    run("cp", "-a", str(keys / "host_key"), str(keys / "user_key.pub"), str(tree / "etc/ssh"))
    sshd = "HostKey /etc/ssh/host_key\nAuthorizedKeysFile /etc/ssh/user_key.pub\nUsePAM yes\n"
    added = {
        "passwd": f"{USER}:*:{UID}:{UID}::{HOME}:/bin/sh",
        "group": f"{USER}:x:{UID}:",
        "nsswitch.conf": "passwd: files\ngroup: files\nhosts: files",
        "hosts": f"127.0.0.1 localhost {name}",
        "hostname": name,
        "machine-id": uuid.uuid4().hex,
        "environment": "",
        "ssh/sshd_config": f"{sshd}PasswordAuthentication no\nPidFile /run/workstation-sshd.pid",
    }
    for file, text in added.items():
        with (tree / "etc" / file).open("a") as stream:
            stream.write(f"{text}\n")


def _make_init(tree: Path, init: Init) -> None:
    if init == "cron":
        (tree / "etc/init").write_text("cron; /usr/sbin/sshd; sleep infinity & wait\n")
        return
    # Without generators, and without the units that set up hardware, clock and kernel.
    words = ["SYSTEMD_GENERATOR_PATH=/none", "SYSTEMD_UNIT_PATH=/run/systemd/transient:/etc/units"]
    (tree / "etc/init").write_text(f"exec env {shlex.join(words)} /lib/systemd/systemd\n")
    units = tree / "etc/units"
    units.mkdir()
    services = [f"{name}.service" for name in _SERVICES[init].split()]
    others = ["dbus.socket", "user@.service", "user-runtime-dir@.service", "user.slice"]
    for unit in (*services, *others, *([] if init == "no-linger" else ["polkit.service"])):
        shutil.copy(f"/lib/systemd/system/{unit}", units)
    (units / "dbus-org.freedesktop.login1.service").symlink_to("systemd-logind.service")
    for target in ("sysinit", "basic"):
        (units / f"{target}.target").write_text("[Unit]\n")
    (units / "default.target").write_text(f"[Unit]\nWants={' '.join(services)}\n")
