"""A file is replaced as a whole or not at all, and no temporary file stays behind."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from depalma.common.files.durable import replace_file


@pytest.mark.parametrize("mode", [0o600, 0o644, 0o700])
def test_a_file_gets_the_new_contents_and_mode(tmp_path: Path, mode: int) -> None:
    file = tmp_path / "file"
    file.write_bytes(b"the old contents")

    with file.open("rb") as earlier_reader:
        replace_file(file, b"new", mode)
        assert earlier_reader.read() == b"the old contents"

    assert file.read_bytes() == b"new"
    assert file.stat().st_mode & 0o777 == mode
    assert list(tmp_path.iterdir()) == [file]


@pytest.mark.parametrize("failing_call", ["fsync", "replace"])
def test_a_failure_leaves_the_old_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing_call: str) -> None:
    def fail(*arguments: object) -> None:
        raise OSError(errno.EIO, "the disk has failed")

    file = tmp_path / "file"
    file.write_bytes(b"old")

    with monkeypatch.context() as patch:
        patch.setattr(os, failing_call, fail)
        with pytest.raises(OSError, match="the disk has failed"):
            replace_file(file, b"new")

    assert file.read_bytes() == b"old"
    assert list(tmp_path.iterdir()) == [file]
