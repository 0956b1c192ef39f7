"""What an attempt finds when its files overlap."""

from __future__ import annotations

from pathlib import Path

import pytest

from depalma.agent.scratch.checkpoint_directory import CheckpointDirectory
from depalma.agent.scratch.scratch_layout import InputFiles
from depalma.agent.scratch.staging import StagingDirectory
from depalma.errors import ArchiveError
from depalma.model.data.task_parts import Part
from depalma.model.protocols.agents import JobOutput
from tests.support.directories import write_files
from tests.unit.agent.scratch.test_staging import archive_of

REF = (9, 0, 1)
SCRATCH = "staged/9.0.1"
BASE = "ckpt/in/base"


def place(root: Path, files: InputFiles) -> dict[str, bytes]:
    """Returns the files of the attempt."""
    StagingDirectory(root).place_files(files, REF)
    top = root / SCRATCH
    return {str(path.relative_to(top)): path.read_bytes() for path in top.rglob("*") if path.is_file()}


def of_job(root: Path, job: int, part: Part, files: dict[str, bytes], directory: str = ".") -> tuple[JobOutput, Path]:
    return JobOutput(job, "", directory, part=part), archive_of(root / f"{job}-{part.name}", files)


@pytest.mark.parametrize("part", Part)
def test_the_project_is_the_base_and_other_different_files_clash(tmp_path: Path, part: Part) -> None:
    source = write_files(tmp_path / "source", {"a": b"old", "b": b"old"})
    first = of_job(tmp_path, 7, part, {"a": b"new"})
    equal, other = of_job(tmp_path, 8, part, {"a": b"new"}), of_job(tmp_path, 9, part, {"a": b"other"})

    assert place(tmp_path, InputFiles(source=source, job_outputs=[first, equal])) == {"a": b"new", "b": b"old"}
    with pytest.raises(ArchiveError, match="job 9 and job 7 both have 'a'; keep them apart with --input job:9=NAME"):
        place(tmp_path, InputFiles(source=source, job_outputs=[first, other]))
    with pytest.raises(ArchiveError, match="job 7 and an input both have 'a'"):
        place(tmp_path, InputFiles(inputs=other[1], job_outputs=[first]))


@pytest.mark.parametrize("step", [1, -1])
def test_the_newest_part_of_a_task_has_the_file(tmp_path: Path, step: int) -> None:
    parts = [of_job(tmp_path, 7, part, {"a": part.name.encode()}) for part in Part]

    assert place(tmp_path, InputFiles(job_outputs=parts[::step])) == {"a": b"LEFT"}


def test_compiled_modules_do_not_clash(tmp_path: Path) -> None:
    left = [of_job(tmp_path, job, Part.LEFT, {"__pycache__/m.pyc": b"%d" % job}) for job in (7, 8)]

    assert place(tmp_path, InputFiles(job_outputs=left)) == {"__pycache__/m.pyc": b"7"}


@pytest.mark.parametrize("part", Part)
def test_another_jobs_files_are_in_the_checkpoint_directory_only_if_asked_for(tmp_path: Path, part: Part) -> None:
    files = InputFiles(start_in="app", checkpoint="app/ckpt", job_outputs=[of_job(tmp_path, 7, part, {"ckpt/a": b""})])

    with pytest.raises(ArchiveError, match=r"job 7 has 'ckpt/a'.*job:7=NAME.*--checkpoint ckpt=job:7$"):
        place(tmp_path, files)
    files.seeding_jobs = frozenset([7])
    assert place(tmp_path, files) == {"app/ckpt/a": b""}


def test_the_project_and_inputs_seed_the_checkpoint(tmp_path: Path) -> None:
    source, inputs = write_files(tmp_path / "source", {"ckpt/a": b""}), archive_of(tmp_path / "a", {"ckpt/b": b""})

    assert place(tmp_path, InputFiles(source=source, inputs=inputs, checkpoint="ckpt")).keys() == {"ckpt/a", "ckpt/b"}


def test_a_file_in_the_place_of_the_checkpoint_fails_the_task(tmp_path: Path) -> None:
    with pytest.raises(ArchiveError, match="the project is in its way"):
        place(tmp_path, InputFiles(source=write_files(tmp_path / "a", {"ckpt": b""}), checkpoint="ckpt/inner"))


def test_links_that_no_version_holds_are_in_a_later_attempt(tmp_path: Path) -> None:
    source = write_files(tmp_path / "source", {"large": b"1", "ckpt/deleted": b""})
    (source / "ckpt/large").symlink_to("../large")
    staging, directory = StagingDirectory(tmp_path), tmp_path / SCRATCH / "ckpt"
    staging.place_files(InputFiles(source=source, data_sets={BASE: ("base", source)}, checkpoint="ckpt"), REF)

    version = archive_of(tmp_path / "version", {"epoch": b"2"})
    staging.place_version([version], [], REF, "ckpt", with_outputs=True)

    assert [(directory / name).read_text() for name in ("large", "in/base/large", "epoch")] == ["1", "1", "2"]
    assert not (directory / "deleted").exists()


@pytest.mark.parametrize("name", ["in", "in/base", "in/base/own"])
def test_a_data_set_replaces_no_committed_file(tmp_path: Path, name: str) -> None:
    staging = StagingDirectory(tmp_path)
    staging.place_files(InputFiles(data_sets={BASE: ("base", tmp_path / "tree")}, checkpoint="ckpt"), REF)

    version = archive_of(tmp_path / "version", {name: b"2"})
    with pytest.raises(ArchiveError, match=r"'in/base'.*=NAME"):  # It is another job's version.
        staging.place_version([version], [], REF, "ckpt", with_outputs=False)

    staging.place_files(InputFiles(data_sets={BASE: ("base", tmp_path / "tree")}, checkpoint="ckpt"), REF)
    staging.place_version([version], [], REF, "ckpt", with_outputs=True)
    assert (tmp_path / SCRATCH / "ckpt" / name).read_text() == "2"


def test_a_directory_with_only_a_data_set_is_empty(tmp_path: Path) -> None:
    """Otherwise a task that has deleted its state would commit an empty version."""
    staging = StagingDirectory(tmp_path)
    staging.place_files(InputFiles(data_sets={BASE: ("base", tmp_path / "tree")}, checkpoint="ckpt"), REF)

    assert not CheckpointDirectory(str(tmp_path / SCRATCH), "ckpt", staging.was_given(REF)).survey().files
