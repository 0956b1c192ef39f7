"""Which build of a compiled dependency a machine gets. The real pip chooses, from an index that is a directory."""

from __future__ import annotations

import platform
import sys
import sysconfig
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest

from depalma.deploy import dependencies, wheels
from depalma.deploy.dependencies import RemotePython

pytestmark = pytest.mark.long

LIKE_OURS = RemotePython(sys.implementation.cache_tag, sysconfig.get_platform(), "python3", platform.libc_ver()[1])
LOCAL = f"cp311-abi3-linux_{platform.machine()}"
PORTABLE = f"cp311-abi3-manylinux2014_{platform.machine()}"
FREE_THREADED = f"cp314-cp314t-manylinux2014_{platform.machine()}"
Gather = Callable[[RemotePython, str], str]


def write_wheel(directory: Path, name: str, version: int, tag: str, metadata: str = "") -> Path:
    wheel, info = directory / f"{name}-{version}-{tag}.whl", f"{name}-{version}.dist-info"
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{metadata}")
        archive.writestr(f"{info}/WHEEL", f"Wheel-Version: 1.0\nTag: {tag}\n")
        archive.writestr(f"{info}/RECORD", f"{info}/METADATA,,\n{info}/WHEEL,,\n")
    return wheel


@pytest.fixture
def gather(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Gather:
    """`gather(python, installer)` returns the tag that is sent of `native`, here the only dependency."""
    index, site = tmp_path / "index", tmp_path / "site"
    index.mkdir()
    # The newest would be chosen if it were taken to suit.
    write_wheel(index, "native", 1, FREE_THREADED)
    write_wheel(index, "native", 2, PORTABLE)
    with zipfile.ZipFile(write_wheel(tmp_path, "native", 3, LOCAL)) as installed:
        installed.extractall(site)
    own = write_wheel(tmp_path, "depalma", 1, "py3-none-any", "Requires-Dist: native\n")
    monkeypatch.syspath_prepend(site)
    monkeypatch.setattr(sys, "base_prefix", str(tmp_path))
    monkeypatch.setattr(wheels, "required", lambda *_, **__: ["native"])
    monkeypatch.setattr(wheels, "pack_own", lambda _: own)
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(index))

    def tag_sent(python: RemotePython, installer: str) -> str:
        (site / "native-3.dist-info" / "INSTALLER").write_text(f"{installer}\n")
        (sent,) = (wheel for wheel in dependencies.gather(python, tmp_path, None) if wheel.name.startswith("native"))
        return sent.stem.split("-", 2)[2]

    return tag_sent


@pytest.mark.parametrize(("installer", "tag"), [("pip", LOCAL), ("conda", PORTABLE)])
def test_a_machine_like_ours_gets_our_build_unless_it_is_of_conda(gather: Gather, installer: str, tag: str) -> None:
    assert gather(LIKE_OURS, installer) == tag


def test_what_pip_has_compiled_inside_of_conda_is_not_sent(gather: Gather, tmp_path: Path) -> None:
    (tmp_path / "conda-meta").mkdir()
    assert gather(LIKE_OURS, "pip") == PORTABLE


def test_a_free_threaded_python_gets_its_own_wheels(gather: Gather) -> None:
    report = f"depalma-python cpython-314t {LIKE_OURS.platform} /usr/bin/python3.14t\nglibc 2.36\n"
    python = RemotePython.read(report.encode())
    assert python is not None
    assert python.version == "3.14"
    assert gather(python, "pip") == FREE_THREADED
