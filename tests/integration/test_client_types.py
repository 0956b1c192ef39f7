"""Type checkers know what futures return."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
from collections.abc import Iterator
from concurrent.futures import Future
from typing import Any, assert_type
from depalma import AsyncClient, Client, JobHandle, TaskFuture

def size(text: str) -> int: return len(text)

async def main(client: Client, other: AsyncClient, job: JobHandle) -> Future[int]:
    assert_type(client.submit(size, "a"), TaskFuture[int])
    assert_type(client.submit("mod:name").result(), Any)
    assert_type(client.map(size, "ab").results(), Iterator[int])
    assert_type(await (await other.submit(size, "a")), int)
    with client.executor(max_workers=2) as ex:
        assert_type(ex.map(size, "ab"), Iterator[int])
        assert_type(ex.submit(size, "a").result(), int)
        return ex.submit(size, "a")
"""


@pytest.mark.long  # quick only after mypy has checked the package
def test_mypy_sees_the_types_of_results(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", tmp_path / "program.py"]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
