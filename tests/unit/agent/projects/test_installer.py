"""The installer with the real uv, and the agent's handling of the files that it leaves."""

from __future__ import annotations

import hashlib
import json
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from depalma.agent.environments import pythons
from depalma.agent.environments.directory import (
    BROUGHT,
    DESCRIPTION,
    EXIT_CODES,
    FILE_LIST,
    FROM_OTHER_HOST,
    EnvironmentDirectory,
)
from depalma.agent.projects import installer
from depalma.model.software.projects import Environment
from tests.support.package_server import PackageServer, lock_of, serving, tar_of
from tests.support.pythons import other_python

pytestmark = pytest.mark.one_python
ONE, TWO = "1" * 64, "2" * 64
VERSION = platform.python_version()


class Host(EnvironmentDirectory):
    """The directory of a user, with the means to run the installer there."""

    def __init__(self, root: Path) -> None:
        super().__init__(root, "ann")
        (root / "trash").mkdir(parents=True)
        self.variables = {"PWD": str(self.own), "UV_PYTHON_DOWNLOADS": "never", "PATH": pythons.search_path()}
        self.begin_writing()

    def run(self, *words: str | Path, code: int = 0) -> str:
        command = [sys.executable, installer.__file__, *words]
        done = subprocess.run(command, cwd=self.own, env=os.environ | self.variables, capture_output=True, text=True)
        assert done.returncode == code, done.stderr
        return done.stderr

    def install(
        self, digest: str, lock: str, *, donor: Host | None = None, python: str = VERSION, code: int = 0
    ) -> str:
        given = self.given / digest
        (given / BROUGHT).mkdir(parents=True, exist_ok=True)
        (given / DESCRIPTION).write_bytes(msgspec.json.encode(Environment(python=python, pylock=lock)))
        if donor is not None:
            donor.pack_files(digest, given / FROM_OTHER_HOST)
        return self.run("install", digest, given, self.given, code=code)

    def file(self, digest: str, name: str) -> Path:
        return next((self.own / digest).glob(f"lib/*/site-packages/{name}"))


@pytest.fixture
def server() -> Iterator[PackageServer]:
    with serving() as running:
        yield running


def test_environments_share_files_and_pruning_frees_only_what_none_has(tmp_path: Path, server: PackageServer) -> None:
    host, common = Host(tmp_path), server.wheel("common")
    host.install(ONE, lock_of(common, server.wheel("large", data=os.urandom(2_000_000))))
    before_bytes = host.size_bytes()
    assert 4_000_000 < before_bytes < 6_000_000, "the wheel, and one copy for both the cache and the environment"
    host.install(TWO, lock_of(common))
    host.remove(ONE)
    host.delete_discarded()
    host.run("prune", TWO)
    assert host.size_bytes() < before_bytes - 3_900_000
    host.install(ONE, lock_of(common))
    assert host.file(ONE, "common.py").samefile(host.file(TWO, "common.py"))
    assert server.downloads == {"common": 1, "large": 1}


def test_another_host_downloads_only_what_has_come_damaged(tmp_path: Path, server: PackageServer) -> None:
    lock = lock_of(server.wheel("whole"), server.wheel("damaged"), server.sdist("source"))
    first, second = Host(tmp_path / "h1"), Host(tmp_path / "h2")
    first.install(ONE, lock)
    next(first.own.glob("files/*/damaged-*")).write_bytes(b"rot")
    second.install(ONE, lock, donor=first)
    subprocess.run([second.own / ONE / "bin/python", "-c", "import whole, damaged, source"], check=True)
    assert server.downloads == {"whole": 1, "damaged": 2, "source": 1}


def test_a_damaged_download_does_not_fail_all_later_installations(tmp_path: Path, server: PackageServer) -> None:
    host, lock = Host(tmp_path), lock_of(server.wheel("common"))
    host.install(ONE, lock)
    next(host.own.glob("files/*/common-*")).write_bytes(b"rot")
    host.install(TWO, lock)
    assert host.file(TWO, "common.py").read_text() == "VERSION = '1.0'\n"


def test_a_python_that_uv_gets_is_passed_on(tmp_path: Path, server: PackageServer) -> None:
    version, python = other_python()
    major, minor, patch = *map(int, version.split(".")), 0
    name = f"cpython-{version}.0-20260101-{platform.machine()}-unknown-linux-gnu-install_only.tar.gz"
    program = f'#!/bin/sh\nexec {python} "$@"\n'.encode()
    settings = b"# system configuration generated and used by the sysconfig module\nbuild_time_vars = {}\n"
    library = f"python/lib/python{major}.{minor}"
    server.files[name] = tar_of(
        {f"python/bin/python{major}.{minor}": program, f"{library}/_sysconfigdata__linux.py": settings}
    )
    download = {"name": "cpython", "os": "linux", "libc": "gnu", "major": major, "minor": minor, "patch": patch}
    download |= {"arch": {"family": platform.machine()}, "url": f"{server.url}/{name}", "prerelease": ""}
    download["sha256"] = hashlib.sha256(server.files[name]).hexdigest()
    (tmp_path / "downloads.json").write_text(json.dumps({"ours": download}))
    first, second = Host(tmp_path / "h1"), Host(tmp_path / "h2")
    for tool in ("tar", "gzip"):
        (tmp_path / tool).symlink_to(shutil.which(tool))
    for host in (first, second):
        host.variables |= {"PATH": str(tmp_path), "UV_PYTHON_DOWNLOADS_JSON_URL": str(tmp_path / "downloads.json")}
    assert f"this host has no Python {version}" in second.install(ONE, "", python=version, code=EXIT_CODES["network"])
    first.variables["UV_PYTHON_DOWNLOADS"] = "manual"
    first.install(ONE, "", python=version)
    second.install(ONE, "", python=version, donor=first)
    assert server.downloads == {"cpython": 1}


@pytest.mark.parametrize("is_synced", [False, True])
def test_after_a_reboot_only_what_was_synced_is_used(tmp_path: Path, is_synced: bool) -> None:
    host = Host(tmp_path)
    (host.own / "cache").mkdir()
    host.mark_ready(ONE)
    assert list(host.recover()) == [ONE], "a crash of the agent loses nothing"
    (host.own.parent / "unsynced").write_text("an earlier boot")
    if is_synced:
        host.sync()
    assert (ONE in host.recover()) == (host.own / "cache").exists() == is_synced


@pytest.mark.parametrize("listed", ["link/secret", "real/link", "real/pipe", "../../../../secret"])
def test_only_regular_files_of_the_user_are_passed_on(tmp_path: Path, listed: str) -> None:
    host = Host(tmp_path)
    (tmp_path / "secret").write_text("of the agent")
    for directory in (ONE, "files/real"):
        (host.own / directory).mkdir(parents=True)
    (host.own / "files/link").symlink_to(tmp_path)
    (host.own / "files/real/link").symlink_to(tmp_path / "secret")
    os.mkfifo(host.own / "files/real/pipe")
    (host.own / ONE / FILE_LIST).write_text(listed)
    with pytest.raises(OSError):
        host.pack_files(ONE, tmp_path / "packed")
