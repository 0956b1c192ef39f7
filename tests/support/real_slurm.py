"""Debian's Slurm with accounting, on two nodes in network namespaces that have no route out. It needs root.

It has the nodes, resources and accounts that tests/system/originals/slurm/helpers.sh describes.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from chaos.network import HUB, Network
from chaos.waiting import wait_until

#: program → its Debian package
PACKAGES = {
    "slurmctld": "slurmctld",
    "slurmd": "slurmd",
    "slurmdbd": "slurmdbd",
    "sbatch": "slurm-client",
    "munged": "munge",
    "mariadbd": "mariadb-server",
}
_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
_NODES = ("h1", "h2")
_SLURM_CONF = """
ClusterName=chaos
SlurmctldHost={machine}({hub})
SlurmUser=root
AuthInfo=socket={state}/munge.socket
StateSaveLocation={state}
SlurmctldPidFile={state}/slurmctld.pid
SlurmdSpoolDir={state}/%n
SlurmdPidFile={state}/%n.pid
SlurmdParameters=config_overrides
ProctrackType=proctrack/linuxproc
MpiDefault=none
MailProg=/bin/true
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SchedulerParameters=batch_sched_delay=0,sched_interval=1,bf_interval=1
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageHost={hub}
AccountingStoragePass={state}/munge.socket
GresTypes=gpu,disk
Licenses=solver:1
NodeName=h1 NodeAddr={h1} CPUs=4 Sockets=1 CoresPerSocket=4 RealMemory=8000 Gres=gpu:2,disk:2
NodeName=h2 NodeAddr={h2} CPUs=4 Sockets=1 CoresPerSocket=4 RealMemory=8000 Gres=gpu:2,disk:2 Feature=fast
PartitionName=all Nodes=h1,h2 Default=YES
PartitionName=small Nodes=h2
"""
_SLURMDBD_CONF = """
DbdHost={machine}
SlurmUser=root
AuthInfo=socket={state}/munge.socket
PidFile={state}/slurmdbd.pid
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
StorageUser=root
"""
#: Slurm takes any device for a GPU.
_GRES_CONF = "Name=gpu File=/dev/tty[0-1]\nName=disk Count=2\n"


def missing_packages() -> list[str]:
    return [package for program, package in PACKAGES.items() if not shutil.which(program, path=_PATH)]


@contextmanager
def real_slurm(state: Path) -> Iterator[dict[str, str]]:
    """Runs it in an empty directory, and yields the variables of its commands. The caller is on its network."""
    environ = {"PATH": _PATH, "HOME": str(state), "SLURM_CONF": str(state / "slurm.conf")}
    with Network(_NODES) as network, ExitStack() as daemons:

        def start(name: str, *argv: str) -> None:
            log = daemons.enter_context(open(state / f"{name}.log", "w"))
            daemon = daemons.enter_context(subprocess.Popen(argv, env=environ, cwd=state, stdout=log, stderr=log))
            daemons.callback(daemon.terminate)

        def until_it_works(line: str) -> None:
            def works() -> bool:
                return subprocess.run(line, shell=True, env=environ, capture_output=True, check=False).returncode == 0

            wait_until(works, within_s=120, what=f"`{line}` works (the logs are in {state})")

        _write_files(state, {name: network.address(name) for name in (HUB, *_NODES)})
        files = (f"--{name}={state}/munge.{name}" for name in ("socket", "key-file", "pid-file", "seed-file"))
        start("munged", "munged", "--foreground", "--force", *files)
        database = ("--no-defaults", f"--datadir={state}/database", f"--tmpdir={state}", "--user=root")
        subprocess.run(["mariadb-install-db", *database], env=environ, check=True, capture_output=True)
        start("mariadbd", "mariadbd", *database, f"--socket={state}/database.socket", "--skip-grant-tables")
        until_it_works(f"mariadb --socket={state}/database.socket --execute='select 1'")
        start("slurmdbd", "slurmdbd", "-D")
        until_it_works("sacctmgr --immediate add cluster chaos")
        until_it_works("sacctmgr --immediate add account physics,biology")
        until_it_works("sacctmgr --immediate add user root account=physics,biology")
        start("slurmctld", "slurmctld", "-D", "-i")
        for node in _NODES:
            start(node, *network.inside(node, "unshare", "--uts", "sh", "-c", f"hostname {node} && exec slurmd -D"))
        until_it_works("test $(sinfo --noheader --partition=all --states=idle --format=%D) = 2")
        yield environ


def _write_files(state: Path, addresses: dict[str, str]) -> None:
    values = {"state": state, "machine": socket.gethostname().partition(".")[0], **addresses}
    (state / "slurm.conf").write_text(_SLURM_CONF.format(**values))
    (state / "gres.conf").write_text(_GRES_CONF)
    (state / "slurmdbd.conf").write_text(_SLURMDBD_CONF.format(**values))
    (state / "munge.key-file").write_bytes(os.urandom(128))
    for private in ("slurmdbd.conf", "munge.key-file"):
        (state / private).chmod(0o600)
