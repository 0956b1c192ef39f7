"""What an attempt finds when several claims overlap its checkpoint directory."""

from __future__ import annotations

from pathlib import Path

import pytest

from depalma.agent.checkpoints.directory import CheckpointDirectory
from depalma.agent.scratch.scratch_layout import InputFiles
from depalma.agent.scratch.staging import StagingDirectory
from depalma.errors import ArchiveError
from depalma.model.jobs import DataVersion, JobSpec
from depalma.model.path_claims import data_claims, linked_in_checkpoint
from depalma.model.protocol import JobOutput
from depalma.model.task_parts import Part
from tests.support.directories import write_files
from tests.unit.agent.scratch.test_staging import archive_of

REF = (9, 0, 1)
SCRATCH = "staged/9.0.1"
WITH_DATA = JobSpec(kind="command", checkpoint="ckpt", data=(DataVersion("base", path="ckpt/in/base"),))
(BASE,) = data_claims(WITH_DATA).values()


def place(root: Path, files: InputFiles) -> tuple[set[str], str]:
    """Returns the names of the attempt's files, and its warnings."""
    warnings = StagingDirectory(root).place_files(files, REF)
    names = {str(path.relative_to(root / SCRATCH)) for path in (root / SCRATCH).rglob("*") if path.is_file()}
    return names, "\n".join(warnings.values())


def test_the_checkpoint_of_another_job_is_set_aside_with_its_stray_files(tmp_path: Path) -> None:
    files = InputFiles(start_in="app", checkpoint="app/ckpt")
    stray = archive_of(tmp_path / "stray", {"app/ckpt/late": b"", "app/log": b""})
    files.add_job_output(
        JobOutput(7, "", "app/ckpt", at_top=True, part=Part.CHECKPOINT), archive_of(tmp_path / "a", {"epoch": b""})
    )
    files.add_job_output(JobOutput(7, "", ".", at_top=True, is_optional=True, part=Part.LEFT), stray)

    names, warning = place(tmp_path, files)

    assert names == {"app/ckpt.job-7/epoch", "app/ckpt.job-7/late", "app/log"}
    assert warning.endswith("--checkpoint ckpt=job:7")


@pytest.mark.parametrize(
    ("directory", "name", "is_warned"),
    [
        (".", "ckpt/a", True),
        ("ckpt", "a", False),
        ("ckpt/0", "a", False),
    ],
)
def test_other_files_of_a_job_seed_it_silently_only_if_asked_to(
    tmp_path: Path, directory: str, name: str, is_warned: bool
) -> None:
    files = InputFiles(checkpoint="ckpt")
    files.add_job_output(JobOutput(7, "", directory, part=Part.OUTPUTS), archive_of(tmp_path / "a", {name: b""}))

    names, warning = place(tmp_path, files)

    assert names == {str(Path(directory, name))}
    assert ("--input job:7=NAME" in warning) == is_warned


def test_a_named_output_stays_in_place_when_the_checkpoint_around_it_is_set_aside(tmp_path: Path) -> None:
    files = InputFiles(checkpoint="ckpt")
    checkpoint = JobOutput(7, "", "ckpt", is_optional=True, part=Part.CHECKPOINT, task=2)
    files.add_job_output(checkpoint, archive_of(tmp_path / "a", {"epoch": b""}))
    files.add_job_output(
        JobOutput(7, "", ".", part=Part.OUTPUTS, task=2), archive_of(tmp_path / "b", {"ckpt/best": b""})
    )

    names, warning = place(tmp_path, files)

    assert names == {"ckpt.job-7.2/epoch", "ckpt/best"}
    assert "--checkpoint ckpt=job:7.2" in warning


def test_the_warning_says_when_several_checkpoints_are_set_aside(tmp_path: Path) -> None:
    files = InputFiles(checkpoint="ckpt")
    for job in (7, 8):
        files.add_job_output(
            JobOutput(job, "", "ckpt", part=Part.CHECKPOINT), archive_of(tmp_path / str(job), {"epoch": b""})
        )

    assert "'ckpt.job-8', and those of the other jobs are beside it" in place(tmp_path, files)[1]


def test_a_checkpoint_that_lands_inside_it_gets_the_option_that_goes_on(tmp_path: Path) -> None:
    files = InputFiles(checkpoint="ckpt")
    files.add_job_output(
        JobOutput(7, "", "ckpt/ckpt", part=Part.CHECKPOINT), archive_of(tmp_path / "a", {"epoch": b""})
    )

    names, warning = place(tmp_path, files)

    assert names == {"ckpt/ckpt/epoch"}
    assert "--checkpoint ckpt=job:7" in warning
    assert "job:7=NAME" not in warning


@pytest.mark.parametrize(("name", "is_warned"), [("ckpt/epoch", True), ("ckpt/.gitkeep", False), ("ckpt/sent", False)])
def test_files_of_the_snapshot_seed_it_with_a_warning(tmp_path: Path, name: str, is_warned: bool) -> None:
    source, inputs = write_files(tmp_path / "source", {name: b""}), archive_of(tmp_path / "a", {"ckpt/sent": b""})

    names, warning = place(tmp_path, InputFiles(source=source, inputs=inputs, checkpoint="ckpt"))

    assert names == {name, "ckpt/sent"}
    assert ".depalmaignore" in warning if is_warned else not warning


def test_an_input_that_an_inherited_checkpoint_replaces_is_named(tmp_path: Path) -> None:
    inputs = archive_of(tmp_path / "a", {"ckpt/config": b""})

    assert "'ckpt/config'" in place(tmp_path, InputFiles(inputs=inputs, checkpoint="ckpt", inherits_checkpoint=True))[1]


def test_a_file_in_its_place_fails_the_task_unless_it_is_a_stray_one(tmp_path: Path) -> None:
    files = InputFiles(checkpoint="ckpt")
    files.add_job_output(
        JobOutput(7, "", ".", is_optional=True, part=Part.LEFT), archive_of(tmp_path / "a", {"ckpt": b""})
    )

    assert "left out of the inputs: 'ckpt'" in place(tmp_path, files)[1]
    with pytest.raises(ArchiveError, match="the project is in its way"):
        place(tmp_path, InputFiles(source=tmp_path / "a", checkpoint="ckpt/inner"))


def test_links_that_no_version_holds_are_in_a_later_attempt(tmp_path: Path) -> None:
    source = write_files(tmp_path / "source", {"large": b"1", "ckpt/deleted": b""})
    (source / "ckpt/large").symlink_to("../large")
    staging, directory = StagingDirectory(tmp_path), tmp_path / SCRATCH / "ckpt"
    staging.place_files(InputFiles(source=source, data_sets={BASE: source}, checkpoint="ckpt"), REF)

    version = archive_of(tmp_path / "version", {"epoch": b"2"})
    assert not staging.place_version([version], [], REF, "ckpt", with_outputs=True)

    assert [(directory / name).read_text() for name in ("large", "in/base/large", "epoch")] == ["1", "1", "2"]
    assert not (directory / "deleted").exists()


@pytest.mark.parametrize("name", ["in", "in/base", "in/base/own"])
def test_a_data_set_replaces_no_committed_file(tmp_path: Path, name: str) -> None:
    staging = StagingDirectory(tmp_path)
    staging.place_files(InputFiles(data_sets={BASE: tmp_path / "tree"}, checkpoint="ckpt"), REF)

    version = archive_of(tmp_path / "version", {name: b"2"})
    assert list(staging.place_version([version], [], REF, "ckpt", with_outputs=True)) == ["in/base"]
    assert (tmp_path / SCRATCH / "ckpt" / name).read_text() == "2"


def test_a_directory_with_only_a_data_set_is_empty(tmp_path: Path) -> None:
    """Otherwise a task that has deleted its state would commit an empty version."""
    place(tmp_path, InputFiles(data_sets={BASE: tmp_path / "tree"}, checkpoint="ckpt"))

    assert not CheckpointDirectory(str(tmp_path / SCRATCH), "ckpt", linked_in_checkpoint(WITH_DATA)).listing()
