"""A cluster whose hosts are as separate as workstations are. It needs root.

Each host has its own network namespace, hostname, home and temporary directories. No host runs sshd, resolves the name
of another one, or has a route out. The client reaches the masters only, and no host sees its directory.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from chaos.cluster import ChaosCluster
from chaos.network import HUB, Network
from chaos.requirements import missing
from depalma.common.config import Settings
from tests.system.calm import CALM

_CHECKOUT = Path(__file__).parents[2]
# The working directory still leads to the real files after the directories above it have been covered.
_BOOT = """
cd "$ROOT"
bind() { mount --no-canonicalize --bind "$@"; }
for folder in $PRIVATE; do mkdir -p "disks/$0$folder"; bind "disks/$0$folder" "$folder"; done
mkdir -p "$ROOT"
mount -t tmpfs tmpfs "$ROOT"
for folder in "$0" "disks/$0" secrets shared; do mkdir -p "$ROOT/$folder"; bind "$folder" "$ROOT/$folder"; done
cp cluster*.yaml "$ROOT"
for file in hosts nsswitch.conf; do bind "disks/$0/$file" "/etc/$file"; done
hostname "$0"
cd "$ROOT/$0"
unset ROOT PRIVATE
exec "$@"
"""


class SeparateHosts(ChaosCluster):
    """Masters m1, m2, … and hosts h1, h2, …. Links are cut and healed through `network`, and by `heal`."""

    def __init__(self, network: Network, directory: Path, *, masters: int, hosts: int, **settings: Any) -> None:
        usual = {**CALM, "snapshot_every_entries": Settings().snapshot_every_entries}
        usual["shared_folders"] = [str(directory / "shared")]
        super().__init__(network, directory, masters=masters, agents=hosts, settings=usual | settings, forks=True)
        #: the client's working directory, which no host sees
        self.laptop = directory / "laptop"
        #: the one directory that all see, for programs that need one and for a test's own signals to its tasks
        self.shared = directory / "shared"
        self.laptop.mkdir()
        self.shared.mkdir()
        for name in self.agents:
            self._separate(name)
        self.heal()

    def _separate(self, name: str) -> None:
        disk = self.directory / "disks" / name
        (disk / "home").mkdir(parents=True)
        (disk / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {name}\n")  # as Debian writes it
        (disk / "nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        programs = (_CHECKOUT, Path(sys.prefix), Path(sys.base_prefix))
        private = [each for each in ("/tmp", "/dev/shm") if not any(path.is_relative_to(each) for path in programs)]
        self.environ[name] = {
            "ROOT": str(self.directory),
            "PRIVATE": " ".join(private),
            "HOME": str(disk / "home"),
            "TMPDIR": "/tmp",
        }
        self.wrappers[name] = ["unshare", "--mount", "--uts", "sh", "-ec", _BOOT, name]

    def heal(self) -> None:
        """Mends all links, but for those between the client and the hosts."""
        self.network.heal()
        self.network.deafen(HUB, self.agents)
        self.network.silence(HUB, self.agents)

    def kill_leader(self) -> str:
        """Kills the leader and returns its name when another one leads and it has come back as a follower."""
        leader = self.leader()
        self.kill(leader)
        self.leader()
        self.start(leader)
        self.wait_ready()
        return leader

    @property
    def client_environ(self) -> dict[str, str]:
        """The variables with which `depalmactl` and `Client()` find this cluster, and nothing of the user's own."""
        kept = {name: value for name, value in os.environ.items() if not name.startswith("DEPALMA_") or "TEST" in name}
        return kept | {
            "XDG_CONFIG_HOME": str(self.directory / "config"),
            "XDG_CACHE_HOME": str(self.directory / "cache"),
            "DEPALMA_MASTERS": ",".join(self.urls),
            "DEPALMA_TOKEN_FILE": str(self.token_file),
        }

    def ctl(
        self, *arguments: str, code: int | None = 0, env: dict[str, str] | None = None, cwd: Path | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Runs `depalmactl` on the laptop, and fails unless it exits with `code`; None allows any."""
        done = subprocess.run(
            [sys.executable, "-m", "depalma.ctl", *arguments],
            env=self.client_environ | (env or {}),
            cwd=cwd or self.laptop,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert code in (None, done.returncode), f"exit code {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done


@contextmanager
def separate_hosts(directory: Path, *, hosts: int = 2, masters: int = 3, **settings: Any) -> Iterator[SeparateHosts]:
    """Runs such a cluster, with four slots a host.

    Meanwhile the calling thread is on the client's network, and so are the threads and processes that it starts.
    """
    if reason := missing():
        import pytest  # benchmarks do without it

        pytest.skip(reason)
    names = [f"m{number + 1}" for number in range(masters)] + [f"h{number + 1}" for number in range(hosts)]
    with Network(names) as network:
        cluster = SeparateHosts(network, directory, masters=masters, hosts=hosts, **settings)
        with cluster.started():
            yield cluster
