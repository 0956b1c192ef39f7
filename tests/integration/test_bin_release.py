"""`bin/release` in a temporary clone, with the real build. Like any installation, that needs a package index."""

from __future__ import annotations

import os
import shutil
import subprocess
import tarfile
import zipfile
from pathlib import Path

from depalma import __version__
from depalma.common.files.package_files import uv_program
from tests.support.user_projects import commit_all, git, write

ROOT = Path(__file__).parents[2]


def test_only_a_clean_commit_that_builds_is_tagged_and_its_files_are_complete(tmp_path, tmp_path_factory, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path_factory.mktemp("clones")))

    def release(version: str = __version__, code: int = 1) -> str:
        variables = {"DEPALMA_UV": uv_program(), "GIT_COMMITTER_NAME": "Ann", "GIT_COMMITTER_EMAIL": "ann@example.org"}
        done = subprocess.run(
            [tmp_path / "bin/release", version], env=os.environ | variables, capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done.stderr
        return done.stderr if code else done.stdout

    git(tmp_path, "clone", "--shared", "--no-tags", str(ROOT), ".")
    shutil.copy(ROOT / "bin/release", tmp_path / "bin")
    assert "not 9.9.9" in release("9.9.9")
    write(tmp_path, {"CHANGELOG.md": "## 0.1.0\n"})
    assert "CHANGELOG.md has no section" in release()
    write(tmp_path, {"CHANGELOG.md": f"## {__version__}\n", "pyproject.toml": "broken"})
    assert "commit or remove these changes" in release()
    commit_all(tmp_path)
    assert "the build has failed" in release()
    assert git(tmp_path, "tag") == ""

    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    # The real checks would run this test again. These pass once the commit has the file `mended`.
    commit_all(write(tmp_path, {".ci/run": '#!/bin/sh\n[ "$1" = --release ] && [ -e "${0%/*}/../mended" ]\n'}))
    assert "the checks have failed" in release()
    assert git(tmp_path, "tag") == ""
    assert not (tmp_path / "dist").exists()

    write(tmp_path, {"mended": ""})
    commit = commit_all(write(tmp_path, {".git/info/exclude": "private.py\n", "depalma/private.py": ""}))
    wheel, source_archive = sorted(release(code=0).split())

    assert git(tmp_path, "rev-parse", f"v{__version__}^{{commit}}").strip() == commit
    package = set(git(tmp_path, "ls-files", "depalma", "snakemake_executor_plugin_depalma").splitlines())
    with zipfile.ZipFile(tmp_path / wheel) as files:
        assert {name for name in files.namelist() if ".dist-info/" not in name} == package
    with tarfile.open(tmp_path / source_archive) as files:
        assert {name.partition("/")[2] for name in files.getnames()} >= {*package, "LICENSE", "pyproject.toml"}
    commit_all(write(tmp_path, {"later": ""}))
    assert "names another commit" in release()
