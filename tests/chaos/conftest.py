"""Tests that break real processes, networks and disks. They need root and tools, and say so where these are missing."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from chaos import network, requirements
from chaos.marks import mark
from chaos.mounts import mounted_below, private_mounts
from chaos.shell import run

#: Set where nothing may be skipped (CI): a missing tool is then a failure.
REQUIRED = "DEPALMA_CHAOS_REQUIRED"
#: Of the tests of faults and of the harness, CI has time for those with these words in their names.
IN_CI = (*(f"[F{number}]" for number in (1, 2, 5, 7, 9, 13, 18, 21, 22, 28, 29)), "swept", "pid")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.stem in ("test_chaos_faults", "test_chaos_harness") and not any(map(item.name.count, IN_CI)):
            item.add_marker("chaos_extra")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "chaos_short: real faults on real processes, in their short form")
    config.addinivalue_line("markers", "chaos_extra: real faults that CI leaves out")


@pytest.fixture(scope="session")
def needs() -> Callable[..., None]:
    """`needs("strace")` skips the test (in CI: fails it) unless this machine can do it."""

    def check(*tools: str) -> None:
        reason = requirements.missing(*tools)
        if reason and os.environ.get(REQUIRED):
            pytest.fail(f"nothing may be skipped here, but it {reason}")
        if reason:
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
