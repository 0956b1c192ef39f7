"""The directory of staged files: what a sweep takes, and what it must leave alone."""

from __future__ import annotations

import mmap
import os
import shutil
import threading
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from depalma.agent.scratch.checkpoint_directory import CheckpointDirectory, NotReady
from depalma.agent.scratch.scratch_layout import InputFiles
from depalma.agent.scratch.staging import StagingDirectory
from depalma.common.files import archive, task_files, walker
from depalma.model.data.checkpoints import OUTPUTS_DIRECTORY
from depalma.model.data.task_parts import Part
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.protocols.agents import JobOutput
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


def test_the_next_agent_removes_the_rest_of_a_reported_attempt_and_keeps_none_of_it(tmp_path: Path) -> None:
    stage, ref = StagingDirectory(tmp_path), (1, 0, 1)
    write_files(stage.ended(ref), {"model": b"stored"})
    stage.pack_outputs(ref, ("model",))
    stage.note_outputs_stored(ref)
    stage.keep_rest(ref, DirectoryReport())

    StagingDirectory(tmp_path, in_use=True).sweep(())

    assert contents_of(tmp_path) == {"staged": None}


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


class Commits:
    """Commits the directory `state` of a running attempt, and counts how often each file is read."""

    def __init__(self, scratch: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.after_reading: Callable[[str], object] = lambda _: None
        self.readings: Counter[str] = Counter()
        self._scratch, self._staging = scratch, StagingDirectory(scratch)
        read_file = walker.read_file

        def counted(path: str, *arguments: object, **options: object) -> object:
            result = read_file(path, *arguments, **options)
            self.readings[Path(path).name] += 1
            self.after_reading(Path(path).name)
            return result

        monkeypatch.setattr(walker, "read_file", counted)

    def commit(self) -> dict[str, bytes]:
        """Returns the files of the version."""
        self.readings.clear()
        directory, ref, packed = CheckpointDirectory(str(self._scratch), "state"), (1, 0, 1), self._scratch / "archive"
        survey = directory.survey()
        hashes = directory.pack(survey, {}, packed, known=self._staging.known_hashes(ref, survey.files))
        self._staging.note_committed(ref, "state", survey, hashes)
        return {name: b"".join(pieces) for name, _, pieces in archive.files_in(packed, task_files.LIMITS)}


def test_a_further_commit_reads_only_the_changed_files_twice(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    commits = Commits(tmp_path, monkeypatch)
    write_files(tmp_path / "state", {"changed": b"1", "same": b"2"})
    commits.commit()
    assert commits.readings == {"changed": 2, "same": 2}
    write_files(tmp_path / "state", {"changed": b"11", "new": b"3"})

    assert commits.commit() == {"changed": b"11", "new": b"3", "same": b"2"}
    assert commits.readings == {"changed": 2, "new": 2, "same": 1}


def test_a_file_that_has_kept_its_size_and_time_is_committed_anew(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commits, state = Commits(tmp_path, monkeypatch), write_files(tmp_path / "state", {"a": b"old"})
    commits.commit()
    before = (state / "a").stat()
    (state / "a").write_bytes(b"new")
    os.utime(state / "a", ns=(before.st_atime_ns, before.st_mtime_ns))

    assert commits.commit() == {"a": b"new"}


@pytest.mark.parametrize(("earlier_commits", "readings"), [(0, 2), (1, 1)])
def test_a_save_through_memory_maps_during_a_commit_is_noticed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, earlier_commits: int, readings: int
) -> None:
    """The archive would have the old `a` and the new `b`."""
    commits, state = Commits(tmp_path, monkeypatch), write_files(tmp_path / "state", {"a": b"0", "b": b"0"})
    with (
        open(state / "a", "rb+") as one,
        open(state / "b", "rb+") as other,
        mmap.mmap(one.fileno(), 0) as a,
        mmap.mmap(other.fileno(), 0) as b,
    ):
        a[0] = b[0] = 1  # Further writes to these pages do not change the times of the files.
        for _ in range(earlier_commits):
            commits.commit()

        def save(name: str) -> None:
            if (name, commits.readings[name]) == ("a", readings):
                a[0] = b[0] = 2

        commits.after_reading = save
        with pytest.raises(NotReady, match="'a' changed while it was read"):
            commits.commit()


def test_a_whole_version_can_seed_the_checkpoint_of_a_task_with_the_same_outputs(tmp_path: Path) -> None:
    write_files(tmp_path, {"log": b"new", f"state/{OUTPUTS_DIRECTORY}/log": b"old"})
    directory, outputs = CheckpointDirectory(str(tmp_path), "state"), {"log": walker.look_at("log", f"{tmp_path}/log")}

    directory.pack(directory.survey(), outputs, tmp_path / "archive", known={})

    assert [b"".join(data) for _, _, data in archive.files_in(tmp_path / "archive", task_files.LIMITS)] == [b"new"]
