"""Each test is in one suite, and the first stage keeps to its budget."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from chaos.scenarios import SCENARIOS
from tests.suites import DURATIONS, FIRST_STAGE, PATTERNS, suite_of, suites_of

ROOT = Path(__file__).parents[3]
FILES = [file.relative_to(ROOT).as_posix() for file in ROOT.glob("tests/**/test_*.py")]
#: Two cores give 40 processor minutes in the twenty that `.ci/run` may take. The installation, the linters and the
#: start of pytest need some, the cores are not busy all the time, and a machine may be slower than the recording one.
BUDGET_S = 20 * 60
#: What a file counts for until it is recorded, so that new files cannot pile up unnoticed.
UNRECORDED_S = 10
#: The tests that bin/test repeats on the newest Python are not recorded.
REPEATED_S = 60


def test_the_first_stage_keeps_to_its_budget() -> None:
    recorded = json.loads(DURATIONS.read_text(encoding="utf-8"))
    seconds = [
        recorded[suite].get(file, UNRECORDED_S) for file in FILES for suite in suites_of(file) if suite in FIRST_STAGE
    ]

    advice = "move tests to a later suite, and record: .ci/tests.py durations .ci/last-run"
    assert sum(seconds) + REPEATED_S <= BUDGET_S, advice


def _exists(pattern: str) -> bool:
    files, _, name = pattern.partition("::")
    texts = ((ROOT / file).read_text(encoding="utf-8") for file in FILES if fnmatchcase(file, f"tests/{files}"))
    if fault := re.fullmatch(r"test_fault\[(\w+)\]", name):
        return fault[1] in SCENARIOS and any("def test_fault(" in text for text in texts)
    return any(not name or f"def {name.partition('[')[0]}" in text for text in texts)


def test_each_pattern_names_a_test_and_stands_once() -> None:
    """A test that is renamed would otherwise leave its suite unnoticed."""
    patterns = [pattern for of_suite in PATTERNS.values() for pattern in of_suite]

    assert [pattern for pattern in patterns if not _exists(pattern) or patterns.count(pattern) > 1] == []


@pytest.mark.parametrize(
    ("test", "suite", "if_long"),
    [
        ("tests/unit/part/test_new.py::test_a", "quick", "long"),
        ("tests/system/test_new.py::test_a", "features", "long"),
        ("tests/new/test_new.py::test_a", "features", "long"),
        ("tests/chaos/test_chaos_faults.py::test_fault[F1]", "faults", "long"),
        ("tests/chaos/test_chaos_faults.py::test_fault[F10]", "chaos", "chaos"),
        ("tests/chaos/test_upgrade_over_ssh.py::test_a", "upgrade", "upgrade"),
    ],
)
def test_the_longest_pattern_decides_and_a_new_file_is_in_the_first_stage(test: str, suite: str, if_long: str) -> None:
    assert (suite_of(test), suite_of(test, is_long=True)) == (suite, if_long)
    assert {suite, if_long} <= suites_of(test.partition("::")[0])


@pytest.mark.long
def test_pytest_runs_one_suite_and_imports_no_file_of_another(tmp_path: Path) -> None:
    files = {
        "pytest.ini": "[pytest]\nmarkers = long\naddopts = --disable-plugin-autoload\n",
        "tests/unit/part/test_a.py": "import pytest\ndef test_fast(): ...\n@pytest.mark.long\ndef test_slow(): ...\n",
        ".venv/library/test_foreign.py": "def test_foreign(): ...\n",
        "tests/system/test_b.py": "def test_cluster(): ...\n",
        "tests/browser/test_c.py": "def test_page(): ...\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    def collected(suite: str) -> set[str]:
        argv = [sys.executable, "-m", "pytest", "-p", "tests.suites", f"--suite={suite}", "--co", "-q", str(tmp_path)]
        lines = subprocess.check_output(argv, cwd=ROOT, text=True).splitlines()
        return {line.partition("::")[2] for line in lines if "::" in line}

    assert collected("browser") == {"test_page"}
    (tmp_path / "tests/browser/conftest.py").write_text("import not_installed\n")
    assert collected("quick") == {"test_fast"}
    assert collected("features") == {"test_cluster"}
    assert collected("long") == {"test_slow"}
