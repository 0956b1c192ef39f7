"""The way of a saved file: from JupyterLab into the checkpoint, to the next host, and back to the user."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

import pytest

from depalma.ctl.notebook import on_host
from depalma.ctl.notebook.on_host import HISTORY, SavedFiles, WrittenFiles
from depalma.ctl.notebook.write_back import WriteBack


class Notebook:
    """The directories of a job whose project has one file."""

    def __init__(self, top: Path) -> None:
        self.laptop, self.host, self.checkpoint = top / "laptop", top / "host", top / "checkpoint"
        self.checkpoint.mkdir()
        self.laptop.mkdir()
        (self.laptop / "a.ipynb").write_text("original")
        shutil.copytree(self.laptop, self.host)
        self.saved = SavedFiles(self.host, self.checkpoint)
        snapshot = shutil.copytree(self.laptop, top / "snapshot")
        self.written = WrittenFiles(self.host, self.checkpoint, self.saved, [snapshot])

    def run_cell(self, writes: dict[str, str], quiet_s: float = 0.0) -> dict[str, str]:
        """Returns what the user is told is left out."""
        for name, text in writes.items():
            (self.host / name).parent.mkdir(exist_ok=True)
            (self.host / name).write_text(text)
        if self.written.search(quiet_s):
            self.saved.update()
        write_back = WriteBack(self.laptop, 42)
        assert list(write_back.apply(self.checkpoint)) == []
        return write_back.left_out

    def save(self, name: str, text: str) -> None:
        self.saved.track(name)
        (self.host / name).parent.mkdir(exist_ok=True)
        (self.host / name).write_text(text)
        self.saved.update()

    def rename(self, old: str, new: str) -> None:
        self.saved.track_move(old, new)
        (self.host / old).rename(self.host / new)
        self.saved.update()

    def write_back(self) -> list[str]:
        return list(WriteBack(self.laptop, 42).apply(self.checkpoint))


@pytest.fixture
def notebook(tmp_path) -> Notebook:
    return Notebook(tmp_path)


def files(directory: Path) -> dict[str, str]:
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


def test_an_edit_on_the_laptop_is_never_overwritten(notebook):
    for text in ("one", "two"):
        notebook.save("a.ipynb", text)
        assert notebook.write_back() == []
        assert files(notebook.laptop) == {"a.ipynb": text}
    (notebook.laptop / "a.ipynb").write_text("mine")
    notebook.save("a.ipynb", "three")
    assert "a.job42.ipynb" in notebook.write_back()[0]
    assert files(notebook.laptop) == {"a.ipynb": "mine", "a.job42.ipynb": "three"}
    (notebook.laptop / "a.job42.ipynb").write_text("merged")
    assert "result 42 --checkpoint" in notebook.write_back()[0]
    assert files(notebook.laptop) == {"a.ipynb": "mine", "a.job42.ipynb": "merged"}


def test_renames_reach_the_next_host_and_delete_only_the_jobs_own_files_on_the_laptop(notebook, tmp_path):
    next_host = shutil.copytree(notebook.laptop, tmp_path / "next")
    notebook.save("new/Untitled.ipynb", "draft")
    notebook.write_back()
    notebook.rename("new", "plots")
    notebook.rename("a.ipynb", "b.ipynb")
    SavedFiles(next_host, notebook.checkpoint).restore()
    assert files(next_host) == {"plots/Untitled.ipynb": "draft", "b.ipynb": "original"}
    assert notebook.write_back() == []
    assert files(notebook.laptop) == files(next_host) | {"a.ipynb": "original"}


def test_a_file_that_a_terminal_moves_away_stays_in_the_checkpoint_and_on_the_laptop(notebook):
    notebook.save("new.ipynb", "a day's work")
    notebook.write_back()
    (notebook.host / "new.ipynb").rename(notebook.host / "unknown.ipynb")
    notebook.save("a.ipynb", "later")
    notebook.write_back()
    assert files(notebook.laptop)["new.ipynb"] == files(notebook.checkpoint)["new.ipynb"] == "a day's work"


def test_a_full_disk_leaves_the_last_version_whole(notebook):
    notebook.save("a.ipynb", "one")
    (notebook.checkpoint / ".depalma-new").symlink_to("/dev/full")
    with pytest.raises(OSError, match="No space"):
        notebook.save("a.ipynb", "two")
    assert (notebook.checkpoint / "a.ipynb").read_text() == "one"


def test_a_checkpoint_reaches_neither_hidden_files_nor_any_outside_of_the_project(notebook, tmp_path):
    notebook.save(".git/config", "x")
    notebook.save("link/b.py", "x")
    (notebook.laptop / "link").symlink_to(tmp_path)
    names = [".git/config", "link/b.py", "../host/a.ipynb", str(notebook.host / "a.ipynb"), "", "a\0", "C:x"]
    (notebook.checkpoint / HISTORY).write_text(json.dumps({name: [""] for name in names}))
    assert len(notebook.write_back()) == len(names)
    assert sorted(path.name for path in notebook.laptop.iterdir()) == ["a.ipynb", "link"]
    assert not (tmp_path / "b.py").exists()


def test_files_of_cells_reach_the_laptop_and_the_next_host(notebook, tmp_path):
    next_host = shutil.copytree(notebook.laptop, tmp_path / "next")
    notebook.run_cell({"out": "temporary", "a.ipynb": "converted", "__pycache__/a.pyc": ""})
    (notebook.host / "out").unlink()
    assert notebook.run_cell({"out/table.csv": "1,2"}) == {}
    assert not notebook.written.search(0.0), "nothing is committed twice"
    SavedFiles(next_host, notebook.checkpoint).restore()
    assert files(next_host) == files(notebook.laptop) == {"a.ipynb": "converted", "out/table.csv": "1,2"}


def test_what_is_not_stored_is_named_and_crowds_out_nothing(notebook, monkeypatch):
    monkeypatch.setattr(on_host, "MAX_WRITTEN_BYTES", 10)
    notebook.save("a.ipynb", "longer than the limit")
    os.mkfifo(notebook.host / "pipe")
    many = {f"images/{number}": "" for number in range(1001)}
    left_out = notebook.run_cell({"large": "x" * 8, "small": "123", ".cache/a": "", "\udcff": "", **many})
    assert left_out.keys() == {"large", "pipe", "images/", ".cache", "\udcff"}
    assert "an older version is stored" in notebook.run_cell({"small": "x" * 11})["small"]
    assert files(notebook.laptop) == {"a.ipynb": "longer than the limit", "small": "123"}
    (notebook.host / "small").unlink()
    assert "large" not in notebook.run_cell({})


def test_a_growing_log_is_stored_but_not_a_file_that_is_being_rewritten(notebook):
    notebook.run_cell({"log": "1", "model": "whole"})
    notebook.run_cell({"log": "12", "model": "ha", "a.ipynb": "ha"}, quiet_s=3600)
    assert files(notebook.laptop) == {"a.ipynb": "original", "log": "12", "model": "whole"}
