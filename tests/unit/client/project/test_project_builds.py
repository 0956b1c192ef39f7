"""A project's own packages are built in a clean copy, by the real uv and Git."""

from __future__ import annotations

import os
import random
import zipfile
from pathlib import Path

import pytest

from depalma.client.project.cache import Resolution, cache_entry
from depalma.client.project.clean_copy import clean_copy
from depalma.client.project.request import ProjectError, nearest_project, request_of
from depalma.client.project.resolving import resolve
from depalma.client.project.resolving_place import path_in_requirement
from depalma.ctl.notebook.connection import reopening_advice
from depalma.model.software.environments import Platform
from tests.support.built_packages import built_package
from tests.support.seeds import SEED
from tests.support.user_projects import commit_all, git, library, package_index, pyproject, uv, uv_variables, write

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    with package_index(tmp_path / "index") as url:
        for name, value in uv_variables(url, tmp_path / "cache").items():
            monkeypatch.setenv(name, value)
        root = write(tmp_path / "work" / "my lab", {"train.py": ""})
        monkeypatch.chdir(root)
        yield root


def resolved(*packages: str) -> Resolution:
    request = request_of(".", packages)
    with cache_entry(request) as entry:
        resolution = entry.load() or resolve(request, entry, [Platform("x86_64", "glibc 2.36")])
        entry.save(resolution)
        return resolution


def state_of(directory: Path) -> dict[Path, int]:
    return {path: path.lstat().st_mtime_ns for path in directory.rglob("*")}


def wheel_of(resolution: Resolution) -> dict[str, str]:
    (path,) = (path for name, path in resolution.local_files.items() if name.endswith(".whl"))
    with zipfile.ZipFile(path) as wheel:
        return {name: wheel.read(name).decode() for name in wheel.namelist()}


def test_a_compiled_package_is_built_from_the_files_that_it_has_now(root):
    write(root, built_package("lab", header="size.h") | {"size.h": "1", "lab/old.py": "", "lab/rate.py": "99"})
    write(root, {"build/lab/stale.py": ""})
    before = state_of(root)
    first = resolved()
    assert "lab/old.py" in wheel_of(first)
    assert "lab/stale.py" not in wheel_of(first)
    assert state_of(root) == before

    write(root, {"build/ignored": ""})
    assert first.is_current()
    write(root, {"new.py": ""})
    assert not first.is_current()
    write(root, {"size.h": "2", "lab/rate.py": "11"})
    os.utime(root / "lab/rate.py", (10**9, 10**9))
    (root / "lab/old.py").unlink()
    wheel = wheel_of(resolved())
    assert (wheel["lab/fast.so"], wheel["lab/rate.py"], "lab/old.py" in wheel) == ("2", "11", False)

    write(root, built_package("lab"))
    assert [package.name for package in resolved().own_packages] == ["lab"]


def test_a_header_elsewhere_in_the_project_counts(root):
    write(root / "core", built_package("core", header="../include/size.h"))
    for size in "12":
        write(root, {"include/size.h": size})
        resolution = resolved("./core")
        assert wheel_of(resolution)["core/fast.so"] == size
    write(root, {"train.py": "print(1)"})
    assert resolution.is_current()


@pytest.mark.parametrize("header", ["include/size.h", "build/size.inl"])
def test_a_header_elsewhere_in_the_repository_counts(header, root):
    write(root, built_package("lab", header=f"../{header}"))
    commit_all(write(root.parent, {header: "1", "notes.md": ""}))
    resolution = resolved()
    assert wheel_of(resolution)["lab/fast.so"] == "1"
    write(root.parent, {"notes.md": "new"})
    assert resolution.is_current()
    write(root.parent, {header: "2"})
    assert not resolution.is_current()


def test_source_behind_a_link_counts(root):
    write(root, built_package("lab", header="size.h") | {"size.h": "1"})
    shared = (root / "lab").rename(root.parent / "shared")
    (root / "lab").symlink_to("../shared")
    resolution = resolved()
    assert resolution.is_current()
    write(shared, {"__init__.py": "edited"})
    assert not resolution.is_current()
    write(shared, {"__init__.py": "", "new.py": ""})
    assert not resolution.is_current()


@pytest.mark.parametrize(("target", "path"), [("../far/core", "./link"), ("../far", "./link/core")])
def test_a_package_behind_a_link_has_its_own_neighbours_and_repository(target, path, root):
    far = write(root.parent / "far", {"size.h": "7"})
    write(far / "core", built_package("core", header="../size.h"))
    commit_all(far)
    git(far, "tag", "3.1")
    (root / "link").symlink_to(target)
    before = state_of(root.parent)
    wheel = wheel_of(resolved(path, "core>=3"))
    assert (wheel["core/fast.so"], wheel["core/version.py"]) == ("7", "VERSION = '3.1'")
    assert state_of(root.parent) == before


def test_fetched_code_without_its_lock_is_told_where_its_packages_are(root):
    write(root / ".depalma-packages/source/core", library("core"))
    write(root, {"requirements.txt": "-e ../core"})
    with pytest.raises(ProjectError, match=r"fetched from a job.*\./\.depalma-packages/source/core"):
        resolved()
    write(root, {"requirements.txt": "-e ./.depalma-packages/source/core"})
    assert [package.name for package in resolved().own_packages] == ["core"]


def test_an_ignored_file_that_a_build_needs_is_named_and_can_be_sent(root):
    write(root / "core", built_package("core", header="made.h") | {"made.h": "3", ".gitignore": "made.h"})
    with pytest.raises(ProjectError, match=r"left out: core/made\.h.*!PATH") as refusal:
        resolved("./core")
    assert "depalma-build-" not in str(refusal.value)
    write(root, {".depalmaignore": "!core/made.h"})
    assert wheel_of(resolved("./core"))["core/fast.so"] == "3"


@pytest.mark.parametrize(
    "way", ["itself", "with", "requirements", "url", "source", "absolute", "indirect", "locked", "member"]
)
def test_resolving_writes_nothing_and_finds_the_version_in_git(way, root):
    place = {"itself": root, "member": root / "libs/core"}.get(way, root.parent / "core")
    write(place, built_package("core"))
    app = pyproject("lab", "core") + "[tool.uv.sources]\n"
    files = {
        "requirements": {"requirements.txt": "-r more.txt", "more.txt": "-e ../core  # ours"},
        "url": {"requirements.txt": f"core @ {place.as_uri()}"},
        "source": {"pyproject.toml": app + "core = {path = '../core'}"},
        "locked": {"pyproject.toml": app + "core = {path = '../core'}", ".gitignore": "uv.lock"},
        "absolute": {"pyproject.toml": app + f"core = {{path = '{place}'}}"},
        "indirect": {"requirements.txt": "./between"},
        "member": {"pyproject.toml": app + "core = {workspace = true}\n[tool.uv.workspace]\nmembers = ['libs/*']"},
    }
    write(root, files.get(way, {}))
    write(root / "between", library("between", "core", more="[tool.uv.sources]\ncore = {path = '../../core'}"))
    if way in ("locked", "member"):
        uv(root, "lock", "--no-cache")
    commit_all(root.parent)
    git(root, "tag", "3.1")
    before = state_of(root.parent)
    resolution = resolved(*(["../core"] if way == "with" else []))

    assert state_of(root.parent) == before
    assert str(place) in [package.directory for package in resolution.own_packages]
    assert "apple" in resolution.environment.pylock
    assert Path(resolution.products[str(place / "core/version.py")]).read_text() == "VERSION = '3.1'"


@pytest.mark.parametrize("checkout", ["plain", "worktree", "submodule"])
def test_git_sees_the_changes_of_the_original_in_a_copy(checkout, root, tmp_path):
    commit_all(write(root, {"core/setup.py": "", "core/test.pem": "left out", "docs/a b.md": "", "build/x": ""}))
    top = root if checkout == "plain" else tmp_path / "outer" / "inner"
    if checkout == "worktree":
        git(root, "worktree", "add", str(top))
    elif checkout == "submodule":
        commit_all(write(top.parent, {"README": ""}))
        git(top.parent, "-c", "protocol.file.allow=always", "submodule", "add", str(root), "inner")
    for changes in ({}, {"docs/a b.md": "new"}, {"docs/a b.md": "", "core/setup.py": "new"}):
        write(top, changes)
        with clean_copy([top / "core"], "") as copy:
            place = copy.place_of(top / "core")
            assert git(place, "describe", "--always", "--dirty") == git(top, "describe", "--always", "--dirty")
            assert bool(git(place, "status", "--porcelain")) == bool(changes)


def test_the_path_of_a_requirement_is_found_however_it_is_written():
    choose = random.Random(SEED).choice
    for _ in range(500):
        path = choose([".", "..", "./a b", "../é", "libs/one", "/srv/a@b"])
        before = choose(["", "  ", "-e ", "--editable=", "lab @ ", "lab[x]@", "-e file:"])
        after = choose(["", "[a,b]"]) + choose(["", " ; os_name == 'posix'", "  # a/b"])
        assert path_in_requirement(before + path + after) == path
        assert path_in_requirement(choose(["numpy", "a.b>=1"]) + after) == ""


def test_the_nearest_project_is_taken_and_never_one_beyond_the_repository_or_home(root, monkeypatch):
    write(root.parent, {"pyproject.toml": ""})
    monkeypatch.chdir(write(root / "notebooks", {"a.ipynb": ""}))
    assert nearest_project() == root.parent
    git(root, "init")
    assert nearest_project() == Path(request_of(True).root) == root
    (root / ".git").rename(root / "no-git")
    write(root, {"requirements.txt": ""})
    assert nearest_project() == root
    monkeypatch.setenv("HOME", str(root.parent))
    assert request_of(True).root == str(root)


def test_an_ended_notebook_names_the_command_for_the_next(root):
    asked = {"cpus": 1.0, "gpus": 1, "memory_bytes": 32 << 30, "data": [{"name": "a", "path": "my data"}]}
    assert reopening_advice(asked, root).endswith(": depalmactl notebook --memory 32G --gpus 1 --data 'a=my data'")
