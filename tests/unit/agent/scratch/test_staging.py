"""The directory of staged files: what a sweep takes, and what it must leave alone."""

from __future__ import annotations

import mmap
import shutil
import threading
from pathlib import Path

import pytest

from depalma.agent.checkpoints.directory import CheckpointDirectory, NotReady
from depalma.agent.scratch.scratch_layout import InputFiles
from depalma.agent.scratch.staging import StagingDirectory
from depalma.files import archive, task_files
from depalma.model.protocol import JobOutput
from depalma.model.task_parts import Part
from depalma.model.working_directory import DirectoryReport
from tests.support.directories import contents_of, write_files


def test_sweep_takes_what_belongs_to_no_attempt(tmp_path: Path) -> None:
    stage = StagingDirectory(tmp_path)
    for name in ("1.0.1", "1.1.1", "1.1.1.done", "1.2.1.done", "of.somebody.else"):
        (tmp_path / "staged" / name).mkdir()

    stage.sweep({(1, 0, 1), (1, 2, 1)})

    assert sorted(path.name for path in (tmp_path / "staged").iterdir()) == ["1.0.1", "1.2.1.done", "of.somebody.else"]


def test_sweep_leaves_alone_what_is_being_unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It happened: a sweep between the first file of an attempt's inputs and the last took their directory away."""
    stage = StagingDirectory(tmp_path)
    (tmp_path / "a").write_text("alpha")
    packed = tmp_path / "archive"
    with packed.open("wb") as file:
        task_files.write_archive([("a", tmp_path / "a"), ("b", tmp_path / "a")], file)
    reached, go_on = threading.Event(), threading.Event()
    write = archive._write

    def slow(*arguments: object) -> None:
        write(*arguments)
        reached.set()
        assert go_on.wait(30.0)

    monkeypatch.setattr(archive, "_write", slow)
    unpacking = threading.Thread(target=stage.place_files, args=(InputFiles(inputs=packed), (1, 0, 1)))
    unpacking.start()
    try:
        assert reached.wait(30.0)
        stage.sweep({(1, 0, 1)})
    finally:
        go_on.set()
        unpacking.join()

    assert sorted(path.name for path in (tmp_path / "staged" / "1.0.1").iterdir()) == ["a", "b"]


def archive_of(directory: Path, files: dict[str, bytes]) -> Path:
    packed = directory.with_suffix(".tgz")
    with packed.open("wb") as file:
        task_files.write_archive(task_files.input_members(list(write_files(directory, files).iterdir())), file)
    return packed


def test_inputs_replace_what_a_project_has_and_follow_none_of_its_links(tmp_path: Path) -> None:
    source = write_files(tmp_path / "source", {"app/a": b"old", "app/kept": b"1", "app/images/README": b""})
    (source / "app/out").symlink_to(write_files(tmp_path / "elsewhere", {}))
    files = InputFiles(
        source=source,
        start_in="app",
        inputs=archive_of(tmp_path / "inputs", {"a": b"new", ".depalma/start": b"2"}),
        data_sets={"app/images": ("images", tmp_path / "tree")},
        job_outputs=[(JobOutput(7, directory="out", part=Part.OUTPUTS), archive_of(tmp_path / "outputs", {"b": b"3"}))],
    )

    StagingDirectory(tmp_path).place_files(files, (1, 0, 1))

    assert {name: found for name, found in contents_of(tmp_path / "staged/1.0.1").items() if found} == {
        ".depalma/start": (b"2", False),
        "app/a": (b"new", False),
        "app/kept": (b"1", False),
        "app/out/b": (b"3", False),
        "app/images": str(tmp_path / "tree"),
    }
    assert contents_of(tmp_path / "elsewhere") == {}


def test_outputs_that_the_cluster_has_not_stored_stay_on_the_host(tmp_path: Path) -> None:
    stage = StagingDirectory(tmp_path)
    write_files(stage.ended((1, 0, 1)), {"model": b"two days of work"})

    stage.pack_outputs((1, 0, 1), ("model",))

    assert stage.keep_rest((1, 0, 1), DirectoryReport()).names == ("model",)


def test_an_input_that_is_rewritten_with_its_old_size_and_time_is_kept(tmp_path: Path) -> None:
    staging, ref = StagingDirectory(tmp_path), (1, 0, 1)
    (tmp_path / "original").write_text("old")
    with (tmp_path / "archive").open("wb") as file:
        task_files.write_archive([(name, tmp_path / "original") for name in ("changed", "same")], file)
    staging.place_files(InputFiles(inputs=tmp_path / "archive"), ref)
    scratch = (tmp_path / "staged/1.0.1").rename(staging.ended(ref))
    (scratch / "changed").write_text("new")
    shutil.copystat(scratch / "same", scratch / "changed")

    assert staging.keep_rest(ref, DirectoryReport()).files == 1


def test_a_write_through_a_memory_map_during_a_commit_is_noticed(tmp_path: Path) -> None:
    write_files(tmp_path / "state", {"weights": bytes(4096)})
    directory = CheckpointDirectory(str(tmp_path), "state")
    write_archive = task_files.write_archive
    with open(tmp_path / "state/weights", "rb+") as file, mmap.mmap(file.fileno(), 0) as weights:
        weights[0] = 1

        def write_meanwhile(*arguments: object, **options: object) -> None:
            write_archive(*arguments, **options)
            weights[0] = 2

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(task_files, "write_archive", write_meanwhile)
            with pytest.raises(NotReady, match="'weights' changed while it was read"):
                directory.pack(directory.listing(), {}, tmp_path / "archive")
