""".ci/tests.py tries failed tests again, and still fails where something is wrong."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.long  # of the tests, not of the product

PROGRAM = Path(__file__).parents[3] / ".ci" / "tests.py"

#: `first("name")` is true the first time that it is asked.
ONCE = """
import os, pathlib, pytest
def first(name):
    file = pathlib.Path(__file__).with_name(name)
    return not file.exists() and file.write_text("seen") > 0
"""
FLAKY = "def test_{0}(): assert not first('{0}')\n"
GOOD = "def test_good(): pass\n"


def call(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    # Most of what a short run takes is to import plugins.
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    # or it would first remove what earlier runs of all tests left
    environment["PYTEST_DEBUG_TEMPROOT"] = str(directory)
    argv = [sys.executable, str(PROGRAM), *arguments]
    return subprocess.run(argv, cwd=directory, env=environment, capture_output=True, text=True, timeout=100)


def run(folder: Path, text: str, *options: str) -> int:
    """Runs one test file as CI does. Returns the exit code."""
    (folder / "pytest.ini").write_text("[pytest]\n")
    (folder / "test_one.py").write_text(ONCE + text)
    (folder / "records").mkdir()
    return call(folder, "run", "records", "-q", *options).returncode


def judge(directory: Path) -> tuple[int, list[str]]:
    """Returns the exit code and the lines that close the output."""
    done = call(directory, "judge", "records")
    return done.returncode, done.stdout.rpartition("\n\n")[2].splitlines()


def test_what_passes_alone_is_flaky(tmp_path: Path) -> None:
    crash = "def test_crash():\n    if first('crash'): os._exit(3)\n"
    skipped = "def test_no(): pytest.skip('no')\n@pytest.mark.skip\ndef test_never(): pass\n"

    assert run(tmp_path, GOOD + skipped + FLAKY.format("a") + crash, "-p", "xdist", "-n1") == 0
    code, lines = judge(tmp_path)

    assert sorted(lines[:-1]) == ["FLAKY test_one.py::test_a", "FLAKY test_one.py::test_crash"]
    assert (code, lines[-1]) == (0, "3 passed, 0 failed, 2 skipped")


def test_the_slowest_files_and_tests_are_printed(tmp_path: Path) -> None:
    assert run(tmp_path, GOOD) == 0

    printed = call(tmp_path, "judge", "records").stdout

    assert " s  test_one.py\n" in printed
    assert " s  test_one.py::test_good\n" in printed


def test_what_fails_again_fails(tmp_path: Path) -> None:
    assert run(tmp_path, GOOD + "def test_bad(): assert False\n") == 0

    assert judge(tmp_path) == (1, ["FAILED test_one.py::test_bad", "1 passed, 1 failed, 0 skipped"])


def test_it_is_tried_again_on_the_file_system_where_it_failed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "disk").mkdir()
    with monkeypatch.context() as patch:
        patch.setenv("TMPDIR", str(tmp_path / "disk"))
        assert run(tmp_path, "def test_bad(): assert not os.environ.get('TMPDIR', '').endswith('/disk')\n") == 0

    assert judge(tmp_path) == (1, ["FAILED test_one.py::test_bad", "0 passed, 1 failed, 0 skipped"])


def test_a_fourth_flake_fails(tmp_path: Path) -> None:
    assert run(tmp_path, "".join(map(FLAKY.format, "abcd"))) == 0

    lines = [*(f"FLAKY test_one.py::test_{name}" for name in "abcd"), "3 passed, 1 failed, 0 skipped"]
    assert judge(tmp_path) == (1, lines)


def test_what_a_fixture_has_failed_is_run_again_by_the_file(tmp_path: Path) -> None:
    fixture = "@pytest.fixture(scope='module')\ndef {0}():\n    {1}\n    assert not first('{0}')\n"
    fixtures = fixture.format("before", "pass") + fixture.format("after", "yield")

    assert (
        run(tmp_path, fixtures + "def test_a(before): pass\ndef test_b(before): pass\ndef test_c(after): pass\n") == 0
    )

    lines = ["FLAKY test_one.py (fixtures of test_a, test_b, test_c)", "3 passed, 0 failed, 0 skipped"]
    assert judge(tmp_path) == (0, lines)


@pytest.mark.parametrize("options", [[], ["-p", "xdist", "-n1"]], ids=["alone", "worker"])
def test_what_cannot_be_collected_fails_at_once(tmp_path: Path, options: list[str]) -> None:
    assert run(tmp_path, "import missing\n", *options) > 0


@pytest.mark.parametrize(
    "text",
    [
        "def test_stopped(): raise KeyboardInterrupt\n",
        "",
        "def pytest_sessionfinish(session): session.exitstatus = 1\n",
    ],
    ids=["interrupted", "no test", "not a test"],
)
def test_a_run_that_is_no_proof_fails_at_once(tmp_path: Path, text: str) -> None:
    if "session" in text:
        (tmp_path / "conftest.py").write_text(text)
        text = GOOD

    assert run(tmp_path, text) > 0
    assert not list((tmp_path / "records").iterdir())
