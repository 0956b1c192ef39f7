"""A worker has the entries of PYTHONPATH in the order that a new Python has."""

from __future__ import annotations

import os
import sys
from itertools import product

import pytest

from depalma.agent.workers.worker_job import PythonPath


@pytest.mark.parametrize("has_project", [True, False])
def test_each_mix_of_entries_keeps_its_order_over_several_tasks(tmp_path, monkeypatch, has_project):
    monkeypatch.chdir(tmp_path)
    for entries in product(["/a", "/b/", ".", "src", "", f"{tmp_path}/src"], repeat=4):
        python_path = PythonPath(":".join(entries), has_project=has_project)
        with monkeypatch.context() as patch:
            patch.setattr(sys, "path", ["/code", "/site"])
            python_path.add_absolute_entries(project=str(tmp_path) if has_project else "")
            for _task in range(2 if python_path.has_relative_entries else 0):
                python_path.add_relative_entries()
            found = list(dict.fromkeys(sys.path))

        assert found == ["/code", *dict.fromkeys(map(os.path.abspath, entries)), "/site"], entries


def test_a_loaded_module_that_hides_one_of_a_relative_entry_fails_the_call(tmp_path, monkeypatch):
    (tmp_path / "pytest.py").touch()
    (tmp_path / "not_loaded.py").touch()
    (tmp_path / "depalma.py").touch()
    (tmp_path / "json").mkdir()  # A mere directory would lose to the library anyway.
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", ["/code", *sys.path])
    python_path = PythonPath(".")
    python_path.add_relative_entries()

    assert python_path.imported_earlier() == ["pytest"]
    with pytest.raises(RuntimeError, match="already imported pytest"):
        python_path.check_imported()
