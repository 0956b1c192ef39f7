"""The client refuses a data set in the place of its inputs, exactly if a host would fail the task for that."""

from __future__ import annotations

from pathlib import Path

import pytest

from depalma.agent.scratch.scratch_layout import InputFiles, ScratchLayout
from depalma.client.submission.specs import command_job
from depalma.errors import ArchiveError, Rejected
from depalma.model.data.path_claims import data_paths
from tests.support.directories import write_files


@pytest.mark.parametrize(
    ("data", "inputs", "is_refused"),
    [
        ("ds=d", "d", True),
        ("ds=./d/", "d", True),
        ("ds", "in.csv=ds/in.csv", True),
        ("ds=d/f", "d", True),
        ("ds=d/f/below", "d", True),
        ("ds=d/link/below", "d", True),
        ("ds=d", "d/sub", True),
        ("ds=sub", "d/sub", True),
        ("ds=d/sub/g", "d/sub", True),
        ("ds=d/f/below", "d/f", True),
        ("ds=d/free", "d", False),
        ("ds=d/sub/free", "d/sub", False),
        ("ds=d/f", "d/sub", False),
        ("ds=d2", "d", False),
        ("ds=d", "d=other", False),
    ],
)
def test_the_client_and_the_host_agree(tmp_path: Path, monkeypatch, data: str, inputs: str, is_refused: bool) -> None:
    monkeypatch.chdir(write_files(tmp_path / "own", {"in.csv": b"1", "d/f": b"2", "d/sub/g": b"3"}))
    Path("d/link").symlink_to("sub")
    with command_job(["true"], options={"inputs": [inputs]}).inputs as packed:
        packed.seek(0)
        (tmp_path / "archive").write_bytes(packed.read())
    (path,) = data_paths(command_job(["true"], options={"data": data}).spec).values()
    files = InputFiles(inputs=tmp_path / "archive", data_sets={path: ("ds", tmp_path / "tree")})
    on_host = ScratchLayout(files, tmp_path / "top", tmp_path / "spare")
    both = {"inputs": [inputs], "data": data}

    if is_refused:
        with pytest.raises(ArchiveError, match=r"both have .*=NAME"):
            on_host.build()
        with pytest.raises(Rejected, match=r"both have .*=NAME") as refusal:
            command_job(["true"], options=both)
        assert refusal.value.code == "bad_field"
    else:
        on_host.build()
        command_job(["true"], options=both)
