"""Stolen machines, lost keys, clones and new names, on real processes that each have only their own secrets."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec
import pytest

from depalma import AsyncClient, Client, Rejected
from depalma.client.http.connections import HttpConnection
from depalma.client.http.transport import Request
from depalma.common.config import ClusterConfig, HostConfig, Settings
from depalma.common.security import preissued_certificates, secret_files
from depalma.common.security.certificates import CertificateAuthority, load_certificates
from depalma.common.security.tokens import master_token
from depalma.common.security.trust import Trust
from depalma.deploy import rotation, secret_upkeep
from depalma.deploy.local.directory import new_master
from depalma.errors import ConfigError, DepalmaError

WaitUntil = Callable[..., Any]
BLOB = f"/v1/blobs/{'0' * 64}"


class Lab:
    """A directory for each machine, and `admin` for the administrator's."""

    def __init__(self, root: Path, wait_until: WaitUntil) -> None:
        self.root, self.wait_until = root, wait_until
        self.secrets, self.file = root / "admin/secrets", str(root / "admin/cluster.yaml")
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def install(self, masters: int, hosts: tuple[HostConfig, ...]) -> None:
        """Hands out the files of a cluster that was made five years ago, and has been switched off since."""
        made = [new_master(self.root, [f"m{number}"]) for number in range(masters)]
        placed = tuple(msgspec.structs.replace(m, host=f"127.0.0.1{m.id[1]}", dir="~/state") for m in made)
        settings = Settings(api_tls="on", lease_s=120.0, heartbeat_s=0.5, election_s=(1.0, 2.0))
        self.config = ClusterConfig(cluster="lab", masters=placed, hosts=hosts, settings=settings)
        self.urls = [self.config.url(master) for master in placed]
        then = datetime.now(UTC) - timedelta(days=5 * 365)
        ca = CertificateAuthority.make("lab", now=then)
        files = {f"master-{m.id}.pem": preissued_certificates.issue(ca, "lab", m.id, m.host, then) for m in placed}
        self.secrets.mkdir(0o700, parents=True)
        files |= {"ca.crt": ca.certificate_pem(), **secret_files.new_shared_secrets("lab")}  # ca.key is lost
        secret_files.replace_files(self.secrets, files)
        Path(self.file).write_bytes(msgspec.yaml.encode(self.config))
        for master in placed:
            self.hand_out(master.id, *secret_files.files_of_master(master.id))
            self.master(master.id)
        for host in hosts:
            self.hand_out(host.name, "agent.token", "ca.crt")
            self.agent(host.name)
        self.await_up(*(host.name for host in hosts))

    def hand_out(self, machine: str, *names: str) -> Path:
        directory = self.root / machine / "secrets"
        directory.mkdir(0o700, parents=True, exist_ok=True)
        shutil.copy(self.file, directory.parent)
        for name in names:
            shutil.copy(self.secrets / name, directory)
        return directory

    def start(self, label: str, machine: str, *words: str) -> None:
        home = self.root / machine
        home.mkdir(exist_ok=True)
        with (self.root / f"{label}.log").open("ab") as log:
            environ = {**os.environ, "HOME": str(home)}
            self.processes[label] = subprocess.Popen([sys.executable, "-m", *words], cwd=home, env=environ, stderr=log)

    def master(self, name: str) -> None:
        self.start(name, name, "depalma.master", "--config", "cluster.yaml", "--id", name)

    def agent(self, name: str, machine: str = "") -> None:
        self.start(machine or name, machine or name, "depalma.remote", "--config", "cluster.yaml", "--name", name)

    def join(self, name: str, machine: str) -> Path:
        self.start(name, machine, "depalma.remote", "--join", self.ctl("host", "invite", name)["join"])
        self.await_up(name)
        return self.root / machine / ".local/state/depalma/joined/lab" / name / "secrets"

    def stop(self, label: str, number: int = signal.SIGTERM) -> None:
        self.processes[label].send_signal(number)
        self.processes[label].send_signal(signal.SIGCONT)
        self.processes[label].wait(60)

    def client(self, ca: Path | None = None) -> Client:
        return Client(self.urls, token_file=self.secrets / "token", ca=ca or self.secrets / "ca.crt", deadline_s=60)

    def ctl(self, *words: str, codes: tuple[int, ...] = (0,)) -> Any:
        argv = [sys.executable, "-m", "depalma.ctl", "--masters", ",".join(self.urls), "-o", "json", "--timeout", "60"]
        argv += ["--token-file", str(self.secrets / "token"), "--ca", str(self.secrets / "ca.crt"), *words]
        done = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=120)
        assert done.returncode in codes, done.stderr
        return json.loads(done.stdout)

    def await_up(self, *names: str) -> None:
        with self.client() as client:
            self.wait_until(lambda: {h.name for h in client.hosts() if h.state == "up"}, set(names).issubset)

    def connection(self, own: Path | str = "") -> closing[HttpConnection]:
        return closing(HttpConnection.to(self.urls[0], Trust(self.secrets / "ca.crt", own), timeout_s=60))

    def status(self, path: str, host: str, token: str, own: Path | str = "") -> int:
        with self.connection(own) as connection:
            return ask(connection, path, host, token)


def ask(connection: HttpConnection, path: str, host: str, token: str) -> int:
    headers = {"Depalma-Host": host, **({"Authorization": f"Bearer {token}"} if token else {})}
    answer = connection.exchange(Request("GET", path), headers)
    answer.read()
    return answer.status


def token_in(directory: Path, name: str = "agent.token") -> str:
    return (directory / name).read_text().strip()


@pytest.fixture
def lab(tmp_path: Path, wait_until: WaitUntil) -> Iterator[Lab]:
    made = Lab(tmp_path, wait_until)
    yield made
    for label in sorted(made.processes, key=lambda label: label.startswith("m")):
        made.stop(label)


def long_task(lab: Lab, client: Client, host: str) -> Callable[[], None]:
    """Starts a task; what is returned ends it, and checks that it was started once."""
    starts, end = lab.root / f"starts-{host}", lab.root / f"end-{host}"
    client.set_host(host, groups=["render"])
    job = client.command(["sh", "-c", f"echo >> {starts}; until [ -e {end} ]; do sleep 0.2; done"], group="render")
    lab.wait_until(starts.exists)

    def finish() -> None:
        end.touch()
        with lab.client() as later:
            assert later.job(job.id).wait(60).state == "succeeded"
        assert starts.read_text() == "\n"

    return finish


@pytest.mark.timeout(240)
def test_stolen_hosts_are_shut_out_and_the_others_go_on(lab: Lab) -> None:
    lab.install(1, (HostConfig(name="h1", slots=1), HostConfig(name="h2", slots=1)))
    stolen = shutil.copytree(lab.join("h9", "laptop"), lab.root / "stolen")
    common = token_in(lab.secrets)
    with lab.client() as client:
        finish = long_task(lab, client, "h1")
        for name, token, own in (("h9", "", stolen / "agent.pem"), ("h2", common, "")):
            with lab.connection(own) as live:
                assert ask(live, BLOB, name, token) == 404
                assert lab.ctl("host", "revoke", name)["token_replaced"] == (name == "h2")
                assert live.sock.recv(1) == b""
            assert lab.processes[name].wait(60) == 3
        assert [host.name for host in client.hosts()] == ["h1"]

        lab.stop("m1", signal.SIGKILL)  # its own file still has the old token
        lab.master("m1")
        finish()
        lab.join("h9", "laptop")  # the name is used again
        for path in (BLOB, "/v1/agent"):
            assert lab.status(path, "h1", common) == 401
            assert lab.status(path, "h9", token_in(stolen)) == 401
            assert lab.status(path, "h9", "", stolen / "agent.pem") == 401
        assert sorted(client.run_on_hosts(["true"], timeout_s=60).acknowledged) == ["h1", "h9"]
        with pytest.raises(Rejected, match="does not know this machine"):
            client.request(Request("POST", "/v1/agent/credentials", b'{"host": "h1", "key": ""}'))

    secret_upkeep.refresh(lab.config, lab.secrets)
    assert token_in(lab.secrets) == token_in(lab.root / "h1/secrets") != common
    assert secret_upkeep.revoked(lab.config, lab.secrets) == {("agent", "h2")}
    assert (lab.secrets / "master-m1.pem").read_bytes() == (lab.root / "m1/secrets/master-m1.pem").read_bytes()


@pytest.mark.long
@pytest.mark.timeout(240)
def test_a_lost_ca_and_then_a_stolen_leader(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    lab.install(3, (HostConfig(name="h1", slots=1), HostConfig(name="h3", host="127.0.0.13", slots=1)))
    joined = lab.join("h9", "laptop")
    lab.stop("h9")
    users = [lab.hand_out(name, "ca.crt") / "ca.crt" for name in ("ann", "bob")]
    with lab.client() as client:
        finish = long_task(lab, client, "h1")
        interrupt_a_rotation(lab, monkeypatch)
        assert lab.ctl("cluster", "rotate", "-f", lab.file) == {"replaced": ["ca.crt"], "left_behind": []}
    with lab.client() as client:
        client.request(Request("POST", "/v1/masters/m3/transfer"))

    stolen = lab.root / "m3/secrets"
    with lab.connection() as live:
        assert ask(live, "/v1/jobs", "", token_in(stolen, "token")) == 200
        assert lab.ctl("master", "revoke", "m3", "-f", lab.file)["left_behind"] == []
        assert live.sock.recv(1) == b""
    assert lab.processes["h3"].wait(60) == 3
    for name in secret_files.files_of_master("m3")[:-1]:
        assert token_in(stolen, name) != token_in(lab.secrets, name) == token_in(lab.root / "m2/secrets", name)
    assert lab.status("/v1/jobs", "", token_in(stolen, "token")) == 401
    assert lab.status(BLOB, "h1", token_in(stolen)) == 401
    assert lab.status("/internal/status", "", master_token(token_in(stolen, "raft.secret").encode())) == 401
    assert ("master", "m3") in secret_upkeep.revoked(lab.config, lab.secrets)
    finish()

    # Who was away through all of it follows, and trusts the newest CA alone.
    lab.start("h9", "laptop", "depalma.remote", "--config", str(joined.parent / "cluster.yaml"), "--name", "h9")
    with lab.client(users[0]) as client:
        client.drain_host("h1")
        assert len(client.submit(bytes, 2_000_000).result(60)) == 2_000_000

    async def hosts() -> list[str]:
        async with AsyncClient(lab.urls, token_file=lab.secrets / "token", ca=users[1]) as client:
            return [host.name for host in await client.hosts()]

    assert asyncio.run(hosts()) == ["h1", "h9"]
    for file in (*users, joined / "ca.crt", lab.root / "h1/secrets/ca.crt"):
        assert load_certificates(file) == [CertificateAuthority.load(lab.secrets).certificate]


def interrupt_a_rotation(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """Kills the second master when the first has taken the new tokens."""
    planned = rotation.plan(
        lab.config, lab.secrets, dict(zip(("m1", "m2", "m3"), lab.urls, strict=True)), all_secrets=True
    )
    send = rotation._ask
    with pytest.raises(DepalmaError, match="cannot use the new secrets"):
        send(planned, "m1", planned.last)  # too early: it would not trust its own certificate
    with pytest.raises(DepalmaError, match="files"):
        send(planned, "m1", {"../cluster.yaml": b""})
    with pytest.raises(DepalmaError, match="where master m1 should be"):
        send(msgspec.structs.replace(planned, urls={"m1": lab.urls[2]}), "m1", planned.last)

    def kill_and_send(plan: rotation.Rotation, master: str, files: dict[str, bytes] | None) -> None:
        if master == "m2" and files is plan.last:
            lab.stop("m2", signal.SIGKILL)
        send(plan, master, files)

    monkeypatch.setattr(rotation, "_ask", kill_and_send)
    with pytest.raises(DepalmaError, match="run the same command again"):
        rotation.carry_out(planned, lab.secrets, force=False)
    with pytest.raises(ConfigError, match="was interrupted"):
        secret_upkeep.refresh(lab.config, lab.secrets)
    lab.master("m2")
    lab.wait_until(lambda: (lab.root / "m2.log").read_text().count("master m2 serves") == 2)


@pytest.mark.timeout(240)
def test_a_clone_waits_and_a_new_name_replaces_the_old(lab: Lab) -> None:
    lab.install(1, (HostConfig(name="h1", slots=1),))
    with lab.client() as client:
        finish = long_task(lab, client, "h1")
        subprocess.run(["cp", "-a", lab.root / "h1", lab.root / "clone"], check=True)
        lab.agent("h1", "clone")
        lab.wait_until(lambda: client.get("/v1/trust")["clones"])
        found = {each["check"]: each["detail"] for each in lab.ctl("doctor", codes=(0, 1))}
        assert "claims to be h1" in found["identity"]
        assert found["certificates"].startswith("renew by themselves")

        # The original is silent and has no connection, but its task runs.
        lab.processes["h1"].send_signal(signal.SIGSTOP)
        lab.stop("m1", signal.SIGKILL)
        lab.master("m1")
        lab.wait_until(lambda: "is not connected any more and may run" in (lab.root / "clone.log").read_text())
        lab.processes["h1"].send_signal(signal.SIGCONT)
        finish()
        lab.stop("clone")

        lab.join("desk", "h1")
        assert lab.processes["h1"].wait(60) == 3
        assert [(h.name, h.slots, h.groups, h.joined) for h in client.hosts()] == [("desk", 1, ("render",), True)]
