"""Jobs over several hosts, with the real programs, on hosts without ssh, DNS or a common directory."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from tests.support.separate_hosts import SeparateHosts, separate_hosts


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeparateHosts]:
    with separate_hosts(tmp_path_factory.mktemp("lab"), hosts=3) as made:
        yield made


def test_the_hosts_are_separate(lab: SeparateHosts) -> None:
    lab.kill_leader()
    script = f"hostname; getent hosts h2; ls -d {lab.laptop} {lab.folder('h2')} {lab.shared}; true"
    assert lab.ctl("run", "--on-host", "h1", "--", "sh", "-c", script).stdout.split() == ["h1", str(lab.shared)]
    with pytest.raises(TimeoutError):
        socket.create_connection((lab.network.address("h1"), 22), timeout=0.1)
