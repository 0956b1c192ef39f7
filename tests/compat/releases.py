"""Released versions of Depalma beside today's, each as a directory that goes into PYTHONPATH.

The dependencies are those of the environment that runs the tests, so a release is its source and nothing else.
"""

from __future__ import annotations

import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest

import depalma

ROOT = Path(__file__).parents[2]
#: The commit of each release, oldest first.
COMMITS = json.loads(Path(__file__).with_name("releases.json").read_text())
*_, PREVIOUS = COMMITS
#: What is taken of a release: the package, the page whose blocks are a program, and the tests for their fuzzer.
PARTS = ("depalma", "docs/python.md", "tests", ":!tests/compat")


@dataclass(frozen=True)
class Release:
    """The source of a release; processes with its `environment` run it."""

    name: str
    source: Path

    def environment(self, **more: str) -> dict[str, str]:
        """Returns ours, without settings for Depalma, in which this release is what `import depalma` finds.

        PYTHONPATH comes before the site packages, and so before the editable installation of the checkout.
        """
        kept = {name: value for name, value in os.environ.items() if not name.startswith("DEPALMA_") or "TEST" in name}
        kept.pop("PYTHONDONTWRITEBYTECODE", None)  # or each process would compile the release again
        return {**kept, "PYTHONPATH": str(self.source), **more}

    def run(
        self, *arguments: str | Path, folder: Path, code: int | None = 0, timeout_s: float = 100, **more: str
    ) -> subprocess.CompletedProcess[str]:
        """Runs Python with these arguments in a directory; fails unless it ends with `code` (None: any)."""
        done = subprocess.run(
            [sys.executable, *arguments], env=self.environment(**more), cwd=folder, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, timeout=timeout_s, check=False,
        )  # fmt: skip
        said = f"exit code {done.returncode}\nstdout: {done.stdout}\nstderr: {done.stderr}"
        assert code in (None, done.returncode), f"{self.name}: {' '.join(map(str, arguments))}: {said}"
        return done

    def check(self, directory: Path) -> None:
        """Fails unless processes that work in this directory import this release."""
        found = Path(self.run("-c", "import depalma; print(depalma.__file__)", folder=directory).stdout.strip())
        assert found == self.source / "depalma" / "__init__.py", f"{self.name} would run {found}"


def today() -> Release:
    """Returns what the tests themselves import."""
    return Release("today", Path(depalma.__file__).parents[1])


def released(version: str, temporary: pytest.TempPathFactory) -> Release:
    """Returns the source of a release from the history of the checkout.

    Skips the test if it is not there; under CI that is a failure, as nothing would be tested.
    """
    run_directory = temporary.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        run_directory = run_directory.parent  # that of all workers
    source = run_directory / f"released-{version}"
    release = Release(version, source)
    if not source.exists():
        source_of(version, source)
        release.check(run_directory)
    return release


def source_of(version: str, directory: Path) -> Path:
    """Makes a directory with the source of a release, and returns it."""
    _unpack(_archive(COMMITS[version]), directory)
    return directory


def _archive(commit: str) -> bytes:
    command: Sequence[str] = ("git", "-C", str(ROOT), "archive", commit, *PARTS)
    try:
        done = subprocess.run(command, capture_output=True, check=False)
        problem = done.stderr.decode(errors="replace").strip()
    except FileNotFoundError:
        problem = "there is no git"
    else:
        if done.returncode == 0:
            return done.stdout
    reason = f"release {commit} is not in the history of this checkout ({problem}); in a clone: git fetch --unshallow"
    if os.environ.get("CI"):
        pytest.fail(reason)
    pytest.skip(reason)


def _unpack(archive: bytes, source: Path) -> None:
    """It appears as a whole: another worker may do the same at this moment, and one of the two is kept."""
    unpacked = Path(tempfile.mkdtemp(dir=source.parent))
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(unpacked)
    try:
        unpacked.rename(source)
    except OSError:
        if not source.exists():
            raise
        shutil.rmtree(unpacked)


def stored_by(version: str) -> Path:
    """Returns the directory with what a release has stored."""
    return Path(__file__).with_name("stored") / COMMITS[version][:7]
