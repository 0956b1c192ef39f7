"""Logins through a real jump host, whose sshd drops connections while too many are pending."""

from __future__ import annotations

import getpass
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from chaos.waiting import wait_until
from depalma.deploy import ssh
from depalma.deploy.fleet import AT_ONCE
from depalma.deploy.local.directory import free_ports
from depalma.deploy.ssh import ControlSockets, HostFailed, Ssh

SSHD = shutil.which("sshd")
pytestmark = pytest.mark.skipif(SSHD is None or os.geteuid() != 0, reason="it needs root and sshd")


class Gate(NamedTuple):
    port: int
    log: Path
    options: list[str]  #: for ssh; with them, each name that begins with `ws` is a machine behind the gate

    def drops(self) -> bool:
        return "past MaxStartups" in self.log.read_text() or "Maxstartups" in self.log.read_text()


@pytest.fixture
def gate(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Gate]:
    """A jump host with the parameter as its `MaxStartups`, and an sshd behind it."""
    Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
    key, ports = tmp_path / "key", dict(zip(("gate", "ws*"), free_ports(2), strict=True))
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    (tmp_path / "config").write_text(
        "".join(f"Host {name}\nPort {port}\n" for name, port in ports.items())
        + f"ProxyJump gate\nHost *\nHostName 127.0.0.1\nIdentityFile {key}\nIdentitiesOnly yes\n"
        + f"User {getpass.getuser()}\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n"
        + "KexAlgorithms curve25519-sha256\n"
    )
    with ExitStack() as stack:
        for port, startups in zip(ports.values(), (request.param, "100"), strict=True):
            (config := tmp_path / f"{port}.config").write_text(
                f"ListenAddress 127.0.0.1:{port}\nHostKey {key}\nAuthorizedKeysFile {key}.pub\nStrictModes no\n"
                f"UsePAM no\nPasswordAuthentication no\nPidFile none\nMaxStartups {startups}\nSetEnv HOME={tmp_path}\n"
            )
            (log := tmp_path / f"{port}.log").touch()
            daemon = stack.enter_context(subprocess.Popen([str(SSHD), "-D", "-f", config, "-E", log]))
            stack.callback(daemon.terminate)
            wait_until(lambda log=log: "listening" in log.read_text(), within_s=60, what="sshd")
        yield Gate(ports["gate"], tmp_path / f"{ports['gate']}.log", ["-F", str(tmp_path / "config")])


def greeting(target: str, gate: Gate) -> bytes:
    with ControlSockets() as sockets:
        connection = Ssh(target, sockets, gate.options)
        try:
            return connection.run("cat", stdin=b"hello").output
        finally:
            connection.close()


@pytest.mark.parametrize("gate", ["10:100:10"], indirect=True)
def test_our_own_logins_never_reach_the_default_limit(gate: Gate) -> None:
    with ThreadPoolExecutor(AT_ONCE) as pool:
        assert set(pool.map(greeting, [f"ws{n}" for n in range(24)], [gate] * 24)) == {b"hello"}
    assert not gate.drops()


@pytest.mark.parametrize("target", ["gate", "ws1"])
@pytest.mark.parametrize("gate", ["1"], indirect=True)
def test_a_dropped_login_is_tried_again(gate: Gate, target: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_connection(("127.0.0.1", gate.port)) as pending:
        assert pending.recv(100).startswith(b"SSH-")
        monkeypatch.setattr(ssh, "_PAUSES_S", (0.01,))
        with pytest.raises(HostFailed, match=r"Connection (closed|reset)"):
            greeting(target, gate)
        assert gate.drops()

        # The other login ends during the first pause.
        monkeypatch.setattr(ssh, "_PAUSES_S", (0.5,) * 20)
        monkeypatch.setattr(ssh.random, "uniform", lambda _, longest_s: pending.close() or longest_s)
        assert greeting(target, gate) == b"hello"


@pytest.mark.parametrize("gate", ["10"], indirect=True)
def test_a_machine_that_is_off_is_not_tried_again(gate: Gate, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ssh, "_PAUSES_S", (1000.0,))
    with pytest.raises(HostFailed, match="stdio forwarding failed"):
        greeting("ws1", gate._replace(options=[*gate.options, "-p", str(free_ports(1)[0])]))
