"""Workers and what they are forked from are started by file name, by whichever Python has the packages of the task."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from depalma.agent.workers import forkserver, worker
from depalma.agent.workers.worker_job import PythonPath


@pytest.mark.parametrize("module", [worker, forkserver], ids=lambda module: module.__name__)
def test_it_finds_the_package_where_it_is_not_installed(module: ModuleType, tmp_path: Path) -> None:
    program = f"""
import runpy, sys
names = runpy.run_path({module.__file__!r})
names["prepare"]({str(tmp_path)!r})
import depalma
print(depalma.__file__)
"""
    done = subprocess.run([sys.executable, "-S", "-"], input=program, capture_output=True, text=True, cwd=tmp_path)
    assert done.stdout.split() == [str(Path(str(module.__file__)).parents[2] / "__init__.py")], done.stderr


def test_the_code_tree_is_on_the_path_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise namespace packages and `importlib.metadata` would list its contents twice."""
    monkeypatch.setattr(sys, "path", ["/tree", "/library"])
    PythonPath("/tree:/of-job").add_absolute_entries()
    assert sys.path == ["/tree", "/of-job", "/library"]
