"""Machines that share a home directory find their own former directories, and no others."""

from depalma.common.service import machine_marks
from depalma.deploy import used_directories


def test_a_directory_belongs_to_the_machine_and_cluster_that_have_used_it_last(tmp_path, monkeypatch):
    lab, other_lab = tmp_path / "lab", tmp_path / "other"
    lab.mkdir()
    other_lab.mkdir()

    def on(machine, name=""):
        monkeypatch.setattr(machine_marks, "own", lambda: {"id": [machine], "name": [name or machine]})

    on("a")
    for name in ("first", "second", "given away", "of another cluster"):
        used_directories.note(lab, tmp_path / name)
    used_directories.note(other_lab, tmp_path / "of another cluster")
    on("b")
    used_directories.note(lab, tmp_path / "given away")
    assert used_directories.of_this_machine(lab) == [tmp_path / "given away"]
    on("a", "renamed")
    assert sorted(used_directories.of_this_machine(lab)) == [tmp_path / "first", tmp_path / "second"]
