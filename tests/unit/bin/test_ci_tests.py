""".ci/tests.py forgives no wrong result, and repeats only a wait that timed out."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.long  # of the tests, not of the product

PROGRAM = Path(__file__).parents[3] / ".ci" / "tests.py"

#: `runs("name")` notes the seed and the temporary directory in the file `name`, and returns how often it has done so.
HEAD = """
import os, pathlib, pytest
from chaos.waiting import TooLate, guarantee
def runs(name):
    with open(name, "a") as file:
        print(os.environ["DEPALMA_TEST_SEED"], os.environ["TMPDIR"], file=file)
    return len(pathlib.Path(name).read_text().splitlines())
"""
LATE_ONCE = "def test_{0}():\n    if runs('{0}') == 1: raise TooLate('still ' + 'queued')\n"
GOOD = "def test_good(): pass\n"
WORKER = ("-p", "xdist", "-n1")
AGAIN = "DEPALMA_TEST_SEED=7 bin/test --suite quick test_one.py"


def call(directory: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    # Most of what a short run takes is to import plugins.
    environment = {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}
    argv = [sys.executable, str(PROGRAM), *arguments]
    return subprocess.run(argv, cwd=directory, env=environment, capture_output=True, text=True, timeout=100)


def run(folder: Path, text: str, *options: str, rules: str = "") -> subprocess.CompletedProcess[str]:
    """Runs one test file as CI does."""
    (folder / "pytest.ini").write_text("[pytest]\n")
    (folder / "test_one.py").write_text(HEAD + text)
    (folder / "records").mkdir()
    variables = {"DEPALMA_TEST_SEED": "7", "DEPALMA_TEST_SUITE": "quick", "TMPDIR": str(folder)}
    return call(folder, "run", *rules.split(), "records", "-q", *options, **variables)


def judge(directory: Path) -> tuple[int, list[str]]:
    """Returns the exit code and the lines that close the output."""
    done = call(directory, "judge", "records")
    return done.returncode, done.stdout.rpartition("\n\n")[2].strip().splitlines()


def outcomes(directory: Path) -> dict[str, str]:
    (record,) = (directory / "records").iterdir()
    return {
        test.rpartition("test_")[2]: outcome for test, outcome in json.loads(record.read_text())["outcomes"].items()
    }


def test_a_wrong_value_fails_at_once_and_is_never_repeated(tmp_path: Path) -> None:
    done = run(tmp_path, "def test_a(): assert runs('a') > 1\n" + GOOD)

    assert done.returncode == 1
    assert f"{AGAIN}::test_a\n" in done.stdout
    assert judge(tmp_path) == (1, [f"FAILED: {AGAIN}::test_a", "0 passed, 1 failed, 0 skipped"])


def test_only_waits_count_as_timed_out(tmp_path: Path) -> None:
    text = """
import asyncio, concurrent.futures, subprocess, threading
@pytest.fixture
def late_end():
    yield
    raise TooLate
@pytest.fixture
def wrong_end():
    yield
    assert False
def test_late_wait(): raise TooLate
def test_late_future(): concurrent.futures.Future().result(0)
def test_late_process(): subprocess.run(["sleep", "60"], timeout=0.01)
def test_late_coroutine(): asyncio.run(asyncio.wait_for(asyncio.sleep(60), 0.01))
@pytest.mark.timeout(0.5, func_only=True)
def test_late_test(): threading.Event().wait()
def test_exception(): raise KeyError
def test_only_the_word(): pytest.fail("Timeout")
def test_group(): raise ExceptionGroup("", [TooLate(), KeyError()])
def test_wrong_then_late(late_end): assert False
def test_first_late_then_wrong(wrong_end): raise TooLate
def test_cleanup():
    try: assert False
    finally: raise TooLate from None
@pytest.mark.timeout(0.5, func_only=True)
def test_cleanup_of_a_coroutine():
    async def body():
        try: assert False
        finally: await asyncio.sleep(60)
    asyncio.run(body())
def test_guarantee():
    with guarantee(): raise TooLate
def test_crash(): os._exit(3)
"""
    assert run(tmp_path, text, "-p", "timeout", *WORKER, rules="--keep-going").returncode == 1

    found = outcomes(tmp_path)
    assert len(found) == text.count("def test_")
    assert found == {name: "timed out" if name.startswith("late") else "failed" for name in found}


def test_a_timeout_is_shown_and_passes_three_times_with_its_seed_and_file_system(tmp_path: Path) -> None:
    assert run(tmp_path, GOOD + LATE_ONCE.format("a")).returncode == 0

    done = call(tmp_path, "judge", "records")

    assert done.returncode == 0
    assert "TooLate: still queued" in done.stdout
    assert done.stdout.endswith(f"TIMED OUT, then passed 3 times: {AGAIN}::test_a\n2 passed, 0 failed, 0 skipped\n")
    assert (tmp_path / "a").read_text() == f"7 {tmp_path}\n" * 4


@pytest.mark.parametrize("last", ["raise TooLate", "pytest.skip('no')"])
def test_two_passes_of_three_are_not_enough(tmp_path: Path, last: str) -> None:
    assert run(tmp_path, GOOD + LATE_ONCE.format("a") + f"    if runs('b') == 3: {last}\n").returncode == 0

    assert judge(tmp_path) == (1, [f"FAILED: {AGAIN}::test_a", "1 passed, 1 failed, 0 skipped"])


def test_a_release_repeats_nothing(tmp_path: Path) -> None:
    assert run(tmp_path, LATE_ONCE.format("a"), rules="--no-repeats").returncode == 1


def test_a_fourth_timeout_fails(tmp_path: Path) -> None:
    assert run(tmp_path, GOOD + "".join(map(LATE_ONCE.format, "abcd"))).returncode == 0

    code, lines = judge(tmp_path)

    assert (code, lines[-1]) == (1, "1 passed, 4 failed, 0 skipped")


def test_a_fixture_that_timed_out_is_repeated_with_its_file(tmp_path: Path) -> None:
    fixture = "@pytest.fixture(scope='module')\ndef shared():\n    if runs('a') == 1: raise TooLate\n"

    assert run(tmp_path, fixture + "def test_a(shared): pass\ndef test_b(shared): pass\n").returncode == 0

    assert judge(tmp_path) == (0, [f"TIMED OUT, then passed 3 times: {AGAIN}", "2 passed, 0 failed, 0 skipped"])


@pytest.mark.parametrize(
    ("text", "rules", "code"),
    [
        ("def test_no(): pytest.skip('needs nft')", "", 0),
        ("def test_no(): pytest.skip('needs nft')", "--no-skips", 1),
        ("pytest.importorskip('missing')", "--no-skips", 1),
        ("def test_no(): pytest.skip('this kernel has no autogroups')", "--no-skips", 0),
    ],
)
def test_with_root_only_the_kernel_excuses_a_skip(tmp_path: Path, text: str, rules: str, code: int) -> None:
    (tmp_path / "test_other.py").write_text(GOOD)

    assert run(tmp_path, text, *WORKER, rules=rules).returncode == code


def test_the_processor_time_of_tests_and_their_processes_is_printed_and_recorded(tmp_path: Path) -> None:
    text = """
import subprocess, sys
BUSY = "import sys, time\\nwhile time.process_time() < 1: pass\\nprint(flush=True); sys.stdin.read()"
@pytest.fixture(scope="module")
def daemon():
    with subprocess.Popen([sys.executable, "-c", BUSY], stdin=-1, stdout=-1) as process:
        yield process
def test_living(daemon): daemon.stdout.readline()
def test_reaped(): subprocess.run([sys.executable, "-c", BUSY], input=b"")
def test_waiting(): subprocess.run(["sleep", "1"])
"""
    assert run(tmp_path, text, *WORKER).returncode == 0
    durations = tmp_path / "tests/durations.json"
    durations.parent.mkdir()
    durations.write_text(json.dumps({"quick": {"test_one.py": 999, "test_gone.py": 5}, "long": {"test_two.py": 5}}))

    printed = re.findall(r"([\d.]+) s  test_one.py::test_(\w+)", call(tmp_path, "costs", "records").stdout)
    assert {name: round(float(seconds)) for seconds, name in printed} == {"living": 1, "reaped": 1, "waiting": 0}
    assert call(tmp_path, "durations", "records").returncode == 0
    recorded = json.loads(durations.read_text())
    assert recorded == {"quick": {"test_one.py": pytest.approx(2.5, abs=0.6)}, "long": {"test_two.py": 5}}


def test_a_suite_that_was_stopped_is_not_recorded(tmp_path: Path) -> None:
    assert run(tmp_path, "def test_a(): assert False\n" + GOOD).returncode == 1

    done = call(tmp_path, "durations", "records")

    assert (done.returncode, done.stderr) == (1, "")


@pytest.mark.parametrize("options", [[], ["-p", "xdist", "-n1"]], ids=["alone", "worker"])
def test_what_cannot_be_collected_fails_at_once(tmp_path: Path, options: list[str]) -> None:
    assert run(tmp_path, "import missing\n", *options).returncode == 1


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

    assert run(tmp_path, text).returncode == 1


def test_a_worker_that_crashes_while_it_collects_fails_the_run(tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text("def pytest_collection_modifyitems(): raise OSError\n")

    assert run(tmp_path, GOOD, *WORKER).returncode == 1
