"""A machine is told from its clone."""

from __future__ import annotations

import shutil
import socket
from pathlib import Path

import pytest

from depalma.agent.host import identity


def begin(root: Path, hardware: str, incarnation: str) -> tuple[str, ...]:
    root.mkdir(exist_ok=True)
    with (root / "lock").open("a") as lock:
        record = identity.incarnations_of(root, lock.fileno(), hardware)
    record.begin(incarnation)
    return record.over


def test_a_copied_directory_proves_nothing(tmp_path: Path) -> None:
    begin(tmp_path / "a", "card", "i1")
    assert begin(shutil.copytree(tmp_path / "a", tmp_path / "b"), "card", "i2") == ()
    assert begin(tmp_path / "a", "card", "i3") == ("i1",)


@pytest.mark.parametrize(("before", "after", "over"), [("x", "x", ("i1",)), ("x", "y", ()), ("", "", ())])
def test_another_boot_is_a_restart_only_on_the_same_hardware(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: str, after: str, over: tuple[str, ...]
) -> None:
    begin(tmp_path, before, "i1")
    monkeypatch.setattr(identity, "boot_id", lambda: "another")
    assert begin(tmp_path, after, "i2") == over


@pytest.mark.parametrize(
    ("flags", "bus", "address", "assigned", "counts"),
    [
        ("fpu", "pci0", "a4:bb:6d:00:00:01", "0", True),
        ("fpu hypervisor", "pci0", "a4:bb:6d:00:00:01", "0", False),
        ("fpu", "usb1", "a4:bb:6d:00:00:01", "0", False),
        ("fpu", "pci0", "a4:bb:6d:00:00:01", "3", False),
        ("fpu", "pci0", "52:54:00:12:34:56", "0", False),
        ("fpu", "pci0", "", "0", False),
    ],
)
def test_hardware(tmp_path: Path, flags: str, bus: str, address: str, assigned: str, counts: bool) -> None:
    card = tmp_path / "sys/class/net" / socket.if_nameindex()[0][1]
    for directory in (card, tmp_path / "proc", tmp_path / bus):
        directory.mkdir(parents=True)
    (tmp_path / "proc/cpuinfo").write_text(f"flags : {flags}\n")
    (card / "device").symlink_to(tmp_path / bus)
    (card / "address").write_text(f"{address}\n")
    (card / "addr_assign_type").write_text(f"{assigned}\n")
    assert identity.hardware_id(tmp_path) == (address if counts else "")


def test_the_key_lasts_as_long_as_the_name(tmp_path: Path) -> None:
    assert identity.host_key(tmp_path, "h1") == identity.host_key(tmp_path, "h1") != identity.host_key(tmp_path, "h2")
    assert identity.host_key(tmp_path / "missing", "h1") == ""
