"""Tests that break real processes, networks and disks. They need root and tools, and say so where these are missing."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from chaos import network, requirements
from chaos.marks import mark
from chaos.mounts import mounted_below, private_mounts
from chaos.shell import run


@pytest.fixture(scope="session")
def needs() -> Callable[..., None]:
    """`needs("strace")` skips the test unless this machine can do it."""

    def check(*tools: str) -> None:
        if reason := requirements.missing(*tools):
            pytest.skip(reason)

    return check


@pytest.fixture
def unseen(needs: Callable[..., None], tmp_path: Path) -> Iterator[None]:
    """What this test mounts or leaves on purpose is neither swept away nor kept alive by tests that run beside it."""
    needs("mount")
    with private_mounts(tmp_path):
        yield
        assert network.leftovers() == []
        assert mounted_below(tmp_path) == []


@pytest.fixture(autouse=True)
def _nothing_is_left(tmp_path: Path) -> Iterator[None]:
    """Namespaces, cables, mounts and loop devices are gone after each test (processes: see tests/conftest.py)."""
    links = _links()
    yield
    assert network.own() == []
    assert _links() == links
    assert mounted_below(tmp_path) == []
    if shutil.which("losetup"):
        assert str(tmp_path) not in run("losetup", "--list", "--noheadings", "--output", "BACK-FILE", check=False)
    assert not list(Path("/sys/fs/cgroup").glob(f"*/{mark()}*"))


def _links() -> str:
    return run("ip", "-o", "link", "show") if shutil.which("ip") else ""
