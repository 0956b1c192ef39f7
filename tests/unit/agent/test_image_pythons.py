"""Which other Pythons of an image are named when packages are added to one."""

from __future__ import annotations

import os
import venv
from pathlib import Path

import pytest

from depalma.agent.images import other_pythons as module
from depalma.agent.images.other_pythons import other_pythons


@pytest.fixture
def root(tmp_path, monkeypatch) -> Path:
    top = tmp_path.resolve()
    venv.create(top / "chosen", symlinks=True)
    (top / "bin").mkdir()
    monkeypatch.setenv("PATH", f"{top}/bin:{top}/chosen/bin")
    monkeypatch.setattr(module, "_ROOT", top, raising=False)
    return top


def others(root: Path) -> list[str]:
    return [os.path.relpath(path, root) for path in other_pythons(f"{root}/chosen/bin/python3")]


def script(path: Path, line: str) -> None:
    path.write_text(f"#!/bin/sh\n{line}\n")
    path.chmod(0o755)


@pytest.mark.parametrize("name", ["python", "python3.99"])
def test_another_python_on_the_path_is_named_once(root, name):
    venv.create(root / "second", symlinks=True)
    script(root / "bin" / name, f'exec {root}/second/bin/python "$@"')
    assert others(root) == [f"bin/{name}"]


def test_an_environment_without_python3_is_named(root):
    (root / "env/lib/python3.12/site-packages").mkdir(parents=True)
    (root / "env/bin").mkdir()
    (root / "env/bin/python").touch()
    assert others(root) == ["env/bin/python"]


def test_other_names_of_the_chosen_python_and_broken_ones_are_not_named(root):
    script(root / "bin/python", f'exec {root}/chosen/bin/python "$@"')
    script(root / "bin/python3.5", "exit 127")
    (root / "old/lib/python2.7/site-packages").mkdir(parents=True)
    (root / "old/bin").mkdir()
    (root / "old/bin/python").touch()
    assert others(root) == []


def test_the_base_of_the_chosen_environment_is_named_only_if_a_name_leads_to_it(root, monkeypatch):
    monkeypatch.setenv("PATH", f"{root}/chosen/bin:{root}/bin")
    base = (root / "chosen/bin/python").resolve()
    (root / "bin/python3").symlink_to(base)
    assert others(root) == []

    (root / "bin/python3.99").symlink_to(base)
    assert others(root) == ["bin/python3.99"]
