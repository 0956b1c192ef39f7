"""The web UI of masters that each have a machine of their own, with certificates of the cluster's CA. It needs root."""

from __future__ import annotations

import http.client
import os
import shlex
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from chaos.cluster import PORT, ChaosCluster
from chaos.network import HUB, Network
from chaos.requirements import missing
from chaos.shell import run
from chaos.sshd import SshMachines
from depalma import Client
from depalma.common.security.certificates import CertificateAuthority, member_file
from tests.browser.driver import COMPLETE, chromium
from tests.system.calm import STEADY

pytestmark = pytest.mark.timeout(400)
expect.set_options(timeout=60_000)


class Machines(ChaosCluster):
    """Its API speaks only TLS, as after `cluster up`. The machine `gate` is for users, and runs no daemon."""

    def __init__(self, network: Network, directory: Path) -> None:
        super().__init__(network, directory, agents=1, settings={**STEADY, "api_tls": "on"}, forks=True)
        self.ca = directory / "secrets" / "ca.crt"
        authority = CertificateAuthority.load(self.ca.parent)
        for name in self.masters:
            issued = authority.issue("chaos", name, address=network.address(name))
            self.ca.with_name(member_file(name)).write_bytes(issued)

    @property
    def urls(self) -> list[str]:
        return [f"https://{self.network.address(name)}:{PORT}" for name in self.masters]

    def client(self, **options: Any) -> Client:
        return super().client(ca=self.ca, **options)

    def connection(self, name: str, timeout_s: float) -> http.client.HTTPConnection:
        context = ssl.create_default_context(cafile=self.ca)
        return http.client.HTTPSConnection(self.network.address(name), PORT, timeout=timeout_s, context=context)

    def ui(self, first: str, *words: str) -> list[str]:
        """Returns a command `depalmactl ui` that asks the master `first` before the others."""
        urls = sorted(self.urls, key=lambda url: url != self.urls[self.masters.index(first)])
        access = ["--masters", ",".join(urls), "--token-file", str(self.token_file), "--ca", str(self.ca)]
        return [sys.executable, "-m", "depalma.ctl", *access, "--timeout", "60", "ui", "--print", *words]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    if reason := missing():
        pytest.skip(reason)
    with Network(["m1", "m2", "m3", "h1", "gate"]) as network:
        machines = Machines(network, tmp_path_factory.mktemp("machines"))
        with machines.started():
            yield machines


@contextmanager
def browser_page(home: Path) -> Iterator[Page]:
    """Yields a page of a browser that checks certificates, by the CAs that were imported in `home`."""
    defects: list[str] = []
    # The namespace has no route out, so no address needs to be hidden.
    with chromium("--host-resolver-rules=", env={**os.environ, "HOME": str(home)}) as browser:
        page = browser.new_page()
        page.set_default_timeout(60_000)
        page.on("pageerror", lambda error: defects.append(str(error.stack)))
        page.add_init_script("addEventListener('securitypolicyviolation', (e) => reportError(Error(e.blockedURI)))")
        yield page
    assert defects == []


def work_without(leader: str, page: Page, cluster: Machines, how: str) -> None:
    """Takes the leader away from under a page, which must then submit, follow, download and sign out."""
    page.locator(COMPLETE).wait_for()
    expect(page.locator(".link-state")).to_contain_text(f"{leader} leads")
    page.get_by_role("button", name="Submit a job").first.click()
    page.locator("dialog textarea").fill("echo after the fail-over")
    try:
        if how == "killed":
            cluster.kill(leader)
        else:  # as when its machine loses power: no connection is closed
            cluster.network.silence(leader, [name for name in (*cluster.network.names, HUB) if name != leader])
        page.locator("dialog .primary:not([aria-disabled=true])").click()

        expect(page.locator(".output")).to_contain_text("after the fail-over")
        with page.expect_download() as download:
            page.get_by_role("button", name="Download", exact=True).click()
        assert download.value.path().read_text() == "after the fail-over\n"
        page.get_by_role("button", name="Sign out").click()
        expect(page.locator("h1")).to_have_text("Sign in to Depalma")
        page.get_by_label("paste your token").fill(cluster.token_file.read_text())
        page.keyboard.press("Enter")
        page.get_by_label("Your name").fill("ann")
        page.keyboard.press("Enter")
        expect(page.locator(".output")).to_contain_text("after the fail-over")
    finally:
        cluster.network.heal()
        if not cluster.running(leader):
            cluster.start(leader)
        cluster.wait_ready()


@pytest.mark.parametrize("how", ["killed", "silent"])
def test_a_page_over_https_moves_to_another_machine(cluster: Machines, tmp_path: Path, how: str) -> None:
    (store := tmp_path / ".pki" / "nssdb").mkdir(parents=True)
    run("certutil", "-d", f"sql:{store}", "-A", "-t", "C,,", "-n", "lab", "-i", str(cluster.ca))
    leader = cluster.leader()
    with browser_page(tmp_path) as page:
        page.goto(subprocess.check_output(cluster.ui(leader), text=True).strip())
        assert page.url.startswith(f"https://{cluster.network.address(leader)}:")

        work_without(leader, page, cluster, how)


@pytest.mark.parametrize("how", ["killed", "silent"])
def test_a_tunnel_through_ssh_needs_no_ca_and_outlives_its_master(cluster: Machines, tmp_path: Path, how: str) -> None:
    """The command runs on the gate, and `ssh -L` brings its port to the browser's machine."""
    leader, network = cluster.leader(), cluster.network
    with SshMachines(network, tmp_path / "ssh") as machines, browser_page(tmp_path) as page:
        # With a terminal, the tunnel ends together with ssh.
        ssh = ["ssh", "-tt", "-F", str(machines.config), "-L", "8070:127.0.0.1:8070", network.address("gate")]
        tunnel = shlex.join(cluster.ui(leader, "--tunnel", "--port", "8070"))
        with subprocess.Popen([*ssh, tunnel], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout is not None
                page.goto(process.stdout.readline().strip())
                work_without(leader, page, cluster, how)
                assert page.url.startswith("http://127.0.0.1:8070/ui/jobs/")
                page.reload()
                expect(page.locator(".output")).to_contain_text("after the fail-over")
            finally:
                process.terminate()
