"""A cluster on machines that boot (workstation.py), started over ssh by their keepers, from this checkout."""

from __future__ import annotations

import contextlib
import shlex
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec

from chaos.network import Network
from chaos.shell import run
from chaos.workstation import USER, Init, Workstation, sweep
from depalma.client.client import Client
from depalma.common import config as cluster_file
from depalma.deploy import plan
from depalma.deploy.messages import Action, DaemonReport, HelperReply, HelperRequest, decode_reply, encode

NEEDS = ("sshd", "ssh", "ssh-keygen", "mkfs.ext4", "losetup", "cron", "loginctl", "pkaction", "dbus-daemon")


class BootingLab:
    """The machines, and the administrator's files."""

    def __init__(self, network: Network, directory: Path) -> None:
        self.network = network
        self.machines: dict[str, Workstation] = {}
        self.file = directory / "lab.yaml"
        self.secrets = directory / "secrets"
        self.ssh_config = directory / "ssh_config"
        for key in ("host_key", "user_key"):
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "depalma-test", "-f", str(directory / key))
        (directory / "known_hosts").write_text(f"* {(directory / 'host_key.pub').read_text()}")
        lines = [f"User {USER}", f"IdentityFile {directory}/user_key", f"UserKnownHostsFile {directory}/known_hosts"]
        self.ssh_config.write_text("\n".join([*lines, "IdentityAgent none", "KexAlgorithms curve25519-sha256", ""]))

    def configure(self, masters: str, agents: str, *, slots: int = 2, **settings: Any) -> None:
        """Writes cluster file and secrets: machine `a` gets the master `ma` and the agent `ha`, if it is named."""
        address = self.network.address
        config = {
            "cluster": "lab",
            "masters": [{"id": f"m{name}", "host": address(name), "dir": f"~/m{name}"} for name in masters.split()],
            "hosts": [{"name": f"h{name}", "host": address(name), "slots": slots} for name in agents.split()],
            "settings": settings,
        }
        self.file.write_bytes(msgspec.yaml.encode(config))
        run(sys.executable, "-m", "depalma.ctl", "cluster", "init", "-f", str(self.file), timeout_s=120)

    def ssh(self, machine: str, *argv: str, text: str = "") -> str:
        """Logs in, runs a program, and returns all its output. Errors: ToolFailed."""
        words = ["ssh", "-F", str(self.ssh_config), "-o", "BatchMode=yes", self.network.address(machine)]
        return run(*words, f"{shlex.join(argv)} 2>&1", text=text, timeout_s=240)

    def ask(self, machine: str, action: Action) -> dict[str, DaemonReport]:
        """Does on one machine what `cluster up`, `status` or `down` does there once the release is installed."""
        planned = plan.machines(cluster_file.load(self.file), self.secrets, "checkout")
        own = [daemon for one in planned if one.target == self.network.address(machine) for daemon in one.daemons]
        daemons = tuple(msgspec.structs.replace(daemon, autostart=True) for daemon in own)
        request = encode(HelperRequest(action=action, cluster="lab", daemons=daemons)).decode()
        output = self.ssh(machine, sys.executable, "-m", "depalma.deploy.keeper", text=request)
        reply = decode_reply(output.encode(), HelperReply)
        assert reply is not None, output
        return {report.id: report for report in reply.reports}

    @property
    def urls(self) -> list[str]:
        """Those of the masters."""
        config = cluster_file.load(self.file)
        return [config.url(master) for master in config.masters]

    def client(self, deadline_s: float = 120.0) -> Client:
        """Returns a client with the administrator's token."""
        token = (self.secrets / "token").read_text().strip()
        return Client(self.urls, token=token, ca=self.secrets / "ca.crt", deadline_s=deadline_s)

    def ctl(self, *words: str) -> str:
        """Returns the output of `depalmactl`. Errors: ToolFailed."""
        access = [f"DEPALMA_MASTERS={','.join(self.urls)}", f"DEPALMA_TOKEN_FILE={self.secrets}/token"]
        ctl = [sys.executable, "-m", "depalma.ctl", "--ca", str(self.secrets / "ca.crt")]
        return run("env", *access, *ctl, *words, timeout_s=600)

    def cut_power(self) -> None:
        """Of all machines in the same moment."""
        for machine in self.machines.values():
            machine.freeze()
        for machine in self.machines.values():
            machine.cut_power()


@contextlib.contextmanager
def booting_lab(directory: Path, inits: Mapping[str, Init], *, shared_home: bool = False) -> Iterator[BootingLab]:
    """Yields a lab whose machines have booted."""
    sweep()
    with Network(inits) as network, contextlib.ExitStack() as stack:
        lab = BootingLab(network, directory)
        homes = directory / "homes" if shared_home else None
        for name, init in inits.items():
            machine = lab.machines[name] = Workstation(network, name, directory / name, init, directory, homes)
            stack.callback(machine.close)
            machine.power_on()
        for machine in lab.machines.values():
            machine.wait()
        yield lab
