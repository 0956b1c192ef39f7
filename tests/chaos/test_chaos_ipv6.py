"""Clusters on networks with IPv6 only, and with both versions of which one is broken."""

from __future__ import annotations

import json
import os
import socket
import ssl
import sys
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

import msgspec
import pytest

from chaos.cluster import PORT, ChaosCluster
from chaos.network import HUB, Network
from chaos.shell import run
from chaos.waiting import wait_until
from depalma.client.client import Client
from depalma.deploy.local.processes import Daemon, stop_all

pytestmark = pytest.mark.timeout(240)
#: With this lease, a task that moves within the test was reported dead.
SETTINGS = {"lease_s": 600.0, "api_tls": "prefer", "election_s": [1.0, 2.0]}


def ctl(*words: str | Path) -> str:
    return run(sys.executable, "-m", "depalma.ctl", *map(str, words), timeout_s=90)


def browse(origin: str, secrets: Path) -> None:
    """Does what a browser does: checks the address in the certificate, and names the page's origin."""
    tls = ssl.create_default_context(cafile=secrets / "ca.crt")
    upgrade = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13"}
    upgrade["Sec-WebSocket-Key"] = "A" * 22 + "=="
    for path, headers, status in (("/ui/", {}, 200), ("/v1/watch", upgrade, 101)):
        with closing(HTTPSConnection(origin.removeprefix("https://"), context=tls, timeout=60)) as browser:
            browser.request("GET", path, headers={"Origin": origin, **headers})
            assert browser.getresponse().status == status


def test_a_cluster_with_ipv6_only(needs: Callable[..., None], tmp_path: Path) -> None:
    needs()
    with Network(["m1", "m2", "m3", "laptop"], (6,)) as network:
        cluster = ChaosCluster(network, tmp_path, agents=0, settings=SETTINGS)
        secrets = tmp_path / "secrets"
        for certificate in secrets.glob("*m[123]*"):
            certificate.unlink()
        ctl("cluster", "init", "-f", cluster.config)
        laptop = Daemon("laptop", tmp_path / "laptop.log")
        receiver = socket.create_server((network.address(HUB), 8080), family=socket.AF_INET6)
        with receiver, cluster.started() as client:
            follower = f"https://[{network.address(cluster.followers()[0])}]:{PORT}"
            there = "--masters", follower, "--token-file", cluster.token_file, "--ca", secrets / "ca.crt"
            client.add_host("laptop")
            string = json.loads(ctl(*there, "host", "invite", "laptop", "-o", "json"))["join"]
            agent = network.inside("laptop", sys.executable, "-m", "depalma.remote", "--join", string)
            laptop.start(agent, tmp_path / "home", {**os.environ, "HOME": str(tmp_path / "home")})
            try:
                client.add_webhook("ends", f"http://[{network.address(HUB)}]:8080/ends")
                large = os.urandom(300_000)
                assert client.submit(bytes, large).result(90) == large
                assert client.host("laptop").address == network.address("laptop")
                receiver.settimeout(60)
                with receiver.accept()[0] as delivery:
                    assert delivery.recv(1000).startswith(b"POST /ends ")
                browse(follower, secrets)

                cluster.kill(cluster.leader())
                assert ctl(*there, "run", "--", "echo", "six") == "six\n"
                laptop.signal(9)
                wait_until(
                    lambda: client.host("laptop").state in ("lost", "down"), within_s=60, what="its death is told"
                )
            finally:
                stop_all([laptop], 30.0)


@pytest.mark.usefixtures("unseen")
def test_names_with_both_versions_of_which_one_is_broken(tmp_path: Path) -> None:
    """Firewalls drop the version that is tried first, and one master lacks an address that its name has."""
    with Network(["m1", "m2", "m3", "h1"], (4, 6)) as network:
        cluster = ChaosCluster(network, tmp_path, agents=1, settings=SETTINGS)
        names = [f"{network.address(name, version)} {name}.test\n" for name in cluster.masters for version in (4, 6)]
        (tmp_path / "hosts").write_text(Path("/etc/hosts").read_text() + "\n" + "".join(names))
        run("mount", "--bind", str(tmp_path / "hosts"), "/etc/hosts")  # in the mounts of this test alone
        assert socket.getaddrinfo("m1.test", PORT)[0][0] == socket.AF_INET6
        config = msgspec.yaml.decode(cluster.config.read_bytes())
        for master in config["masters"]:
            master["host"] = f"{master['id']}.test"
            network.break_version(master["id"], 6)
        cluster.config.write_bytes(msgspec.yaml.encode(config))
        run(*network.inside("m3", "ip", "-6", "addr", "flush", "dev", "eth0"))

        with cluster.started():
            url = f"https://{cluster.followers()[0]}.test:{PORT}"
            with Client(url, token_file=cluster.token_file, ca=tmp_path / "secrets" / "ca.crt") as client:
                large = os.urandom(300_000)
                assert client.submit(bytes, large).result(90) == large
                cluster.kill("h1")
                wait_until(lambda: client.host("h1").state in ("lost", "down"), within_s=60, what="its death is told")
