"""What is found on machines of all kinds, what is gathered for them, and what is removed there."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import time
import zipfile
from pathlib import Path

import pytest

from depalma.common import preflight
from depalma.deploy import dependencies, machine, plan, release_upload, unlisted, wheels
from depalma.deploy.dependencies import RemotePython
from depalma.deploy.fleet import with_shared_directories
from depalma.deploy.messages import Findings
from depalma.deploy.ssh import HostFailed, SshResult
from depalma.errors import ConfigError

MOUNTS = """/dev/sda1 / ext4 rw 0 0
auto.home /people autofs rw 0 0
files:/export/ada /people/ada\\040l nfs4 rw 0 0
/dev/sdb1 /people/ada\\040l/local xfs rw 0 0
"""


def test_a_dependency_that_setup_py_has_installed_is_packed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = {
        "pysyncobj/__init__.py": "",
        "pysyncobj-0.3.17.egg-info/PKG-INFO": "Metadata-Version: 2.1\nName: pysyncobj\nVersion: 0.3.17\n",
        "pysyncobj-0.3.17.egg-info/top_level.txt": "pysyncobj\n",
        "depalma-1.dist-info/METADATA": "Name: depalma\nVersion: 1\nRequires-Dist: pysyncobj\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.syspath_prepend(tmp_path)

    (wheel,) = wheels.pack_dependencies(tmp_path)

    assert wheel.name == "pysyncobj-0.3.17-py3-none-any.whl"
    with zipfile.ZipFile(wheel) as archive:
        assert {Path(name).name for name in archive.namelist()} == {"__init__.py", "METADATA", "WHEEL", "RECORD"}


def test_what_only_an_older_python_needs_is_gathered_too(tmp_path: Path) -> None:
    lines = [
        'old>=4; python_version < "3.10"',
        "older; python_version<'3.9'",
        'x; python_version<"3.10" and extra=="x"',
    ]
    with zipfile.ZipFile(tmp_path / "a.whl", "w") as wheel:
        wheel.writestr("a-1.dist-info/METADATA", "".join(f"Requires-Dist: {line}\n" for line in lines))

    assert list(dependencies.needed_by_python([tmp_path / "a.whl"], "3.9")) == ["old>=4"]


def python_found(home: Path, given: str = "") -> RemotePython | None:
    """Runs the script on a machine whose python3 is too old."""
    if not (programs := home / "bin").exists():
        programs.mkdir()
        for name in ("uname", "ls"):
            (programs / name).symlink_to(shutil.which(name))
        (programs / "python3").write_text('#!/bin/sh\n[ "$1" = -V ] && echo Python 3.10.12\n')
        (programs / "python3").chmod(0o755)
    argv = ["/bin/sh", "-c", release_upload.KEEPER.replace(" /opt/", " /nowhere/"), "depalma", "r1", given, ""]
    done = subprocess.run(argv, env={"HOME": str(home), "PATH": str(programs)}, capture_output=True, check=False)
    return release_upload.bare_python(SshResult(done.returncode, done.stdout, ""))


def test_a_python_that_is_too_old_is_named_and_another_is_found(tmp_path: Path) -> None:
    (home := tmp_path / "my home").mkdir()
    with pytest.raises(HostFailed, match=r"only Python 3\.10\.12: install one"):
        python_found(home)

    (home / "own python").symlink_to(sys.executable)
    assert python_found(home, "~/own python").python == str(Path(sys.executable).resolve())

    (earlier := home / ".local/state/depalma/env/r0/bin").mkdir(parents=True)
    (earlier / "python").symlink_to(sys.executable)
    assert python_found(home).tag == sys.implementation.cache_tag


def test_the_callers_version_is_looked_for_everywhere_before_any_other(tmp_path: Path) -> None:
    with pytest.raises(HostFailed):
        python_found(tmp_path)
    (tmp_path / "bin/python3").write_text("#!/bin/sh\necho cpython-399 linux-x86_64 /usr/bin/python3\n")
    assert python_found(tmp_path).version == "3.99"

    (tmp_path / ".local/bin").mkdir(parents=True)
    (tmp_path / f".local/bin/python3.{sys.version_info.minor}").symlink_to(sys.executable)
    assert python_found(tmp_path).tag == sys.implementation.cache_tag


def test_an_installed_release_counts_only_with_the_named_python(tmp_path: Path) -> None:
    environment = tmp_path / f".local/state/depalma/env/r1-{os.uname().machine}-0"
    (environment / "bin").mkdir(parents=True)
    (environment / "complete").touch()
    (environment / "bin/python").write_text("#!/bin/sh\n")
    (environment / "bin/python").chmod(0o755)
    assert python_found(tmp_path) is None

    assert python_found(tmp_path, sys.executable).python == str(Path(sys.executable).resolve())
    for unfit in ("~/nowhere", "python3"):
        with pytest.raises(HostFailed, match="what --python names is missing"):
            python_found(tmp_path, unfit)


def test_the_check_names_everything_and_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setitem(sys.modules, "sqlite3", None)
    monkeypatch.setattr(preflight, "RELEASE_BYTES", 2**70)
    needs = {"now": time.time() + 86_400, "release": True, "folders": {"master m1": "~m1/state"}}

    found = preflight.findings(
        {**needs, "masters": [], "ports": [], "cluster_folders": [], "hosts_without_dir": ["h1"]}
    )

    module, clock, room, account = found["missing"]
    assert "has no module sqlite3" in module
    assert "24.0 hours behind" in clock
    assert "MiB free" in room
    assert "~m1/state names an account that is not here" in account
    assert not list(tmp_path.iterdir())


def test_masters_must_not_share_a_directory_on_a_file_server() -> None:
    assert preflight.on_server(Path("/people/ada l/local/state"), MOUNTS) == ""
    found = {
        name: Findings(missing=[], on_servers={name: preflight.on_server(Path(directory), MOUNTS)}, has_daemons=False)
        for name, directory in (
            ("m1", "/people/ada l/state"),
            ("m2", "/people/ada l/state"),
            ("m3", "/people/ada l/m3"),
        )
    }

    missing = with_shared_directories(found)

    assert missing["m1"][0].startswith("m1 and m2 would share files:/export/ada/state: ")
    assert (missing["m2"], missing["m3"]) == (missing["m1"], [])


def test_the_default_directory_of_an_agent_is_not_made_on_a_file_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = tmp_path / "home/.local/state/depalma"
    (state / "agent-used").mkdir(parents=True)
    (state / "agent-used/lock").touch()
    (state / "agent-linked").symlink_to(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setattr(preflight, "_mounts", lambda: f"{MOUNTS}files:/export/ada {tmp_path}/home nfs rw 0 0")
    needs = {"now": 0, "release": False, "folders": {}, "masters": [], "ports": [], "cluster_folders": []}

    (problem,) = preflight.findings({**needs, "hosts_without_dir": ["used", "linked", "new"]})["missing"]

    assert f"{state}/agent-new is on a file server (files:/export/ada/.local/state/depalma/agent-new)" in problem


def test_only_releases_that_nothing_uses_are_removed(tmp_path: Path) -> None:
    releases = tmp_path / ".local/state/depalma/env"
    for name in ("r-unused", "r-recorded", "r-in-a-unit", "r-running", "r-of-a-task"):
        (releases / name / "bin").mkdir(parents=True)
    for file, text in (
        (releases.parent / "clusters/other/agent-h/service.json", json.dumps([f"{releases}/r-recorded/bin/python"])),
        (tmp_path / ".config/systemd/user/depalma-agent-h.service", f"ExecStart={releases}/r-in-a-unit/bin/python"),
    ):
        file.parent.mkdir(parents=True)
        file.write_text(text)
    argv = ["sh", "-c", "echo; read line", f"{releases}/r-running/bin/python"]

    with subprocess.Popen(
        argv,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={"DEPALMA_PYTHON": f"{releases}/r-of-a-task/bin/python"},
    ) as process:
        process.stdout.readline()
        machine.remove_unused_releases(tmp_path)

    assert {path.name for path in releases.iterdir()} == {
        "lock",
        "r-recorded",
        "r-in-a-unit",
        "r-running",
        "r-of-a-task",
    }


@pytest.mark.parametrize("address", ["", "-oProxyCommand=x", "a b", "$(x)", "ws\n", "::1", "127.0.0.2", "fe80::1%$(x)"])
def test_what_an_agent_calls_its_address_goes_to_ssh_only_if_it_is_one(address: str) -> None:
    assert not plan.is_remote(address)
    assert all(map(plan.is_remote, ("ws1.lab.example", "10.0.0.1", "fd77::2")))


def test_a_damaged_inventory_is_named(tmp_path: Path) -> None:
    (tmp_path / unlisted.INVENTORY_FILE).write_text("[{")
    with pytest.raises(ConfigError, match=r"machines\.json: .*delete it"):
        unlisted.read_inventory(tmp_path)


def test_nothing_is_called_that_pythons_built_for_an_old_c_library_lack() -> None:
    """Those of conda are, and labs use them where the system's is too old."""
    call = re.compile(r"\bos\.(memfd_create|copy_file_range)\(")
    sources = Path(plan.__file__).parents[1].rglob("*.py")

    assert [file.name for file in sources if call.search(file.read_text())] == []
