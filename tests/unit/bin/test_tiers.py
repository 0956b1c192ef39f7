"""The tiers together run each test once."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.tiers import ALONE_FILES, FILES, TURNS_OF_REPEATS, is_repeated_in_this_run

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("tier", FILES)
def test_each_file_of_a_tier_exists(tier: str) -> None:
    assert [pattern for pattern in FILES[tier] if not any(ROOT.glob(pattern.removeprefix("!")))] == []


@pytest.mark.parametrize(
    ("file", "of_all_turns", "runs"),
    [
        ("tests/unit/api/test_a.py", "", 1),
        ("tests/unit/api/test_a.py", "1", 3),
        ("tests/unit/shipping/test_a.py", "", 3),
    ],
)
def test_each_repeated_file_gets_its_turn(monkeypatch, file, of_all_turns, runs):
    monkeypatch.setenv("DEPALMA_TEST_ALL_TURNS", of_all_turns)
    turns = []
    for seed in range(TURNS_OF_REPEATS):
        monkeypatch.setattr("tests.support.turns.SEED", seed)
        turns.append(is_repeated_in_this_run(file))
    assert sum(turns) == runs


@pytest.mark.long
def test_each_test_is_in_one_tier_and_the_quick_one_needs_no_browser(tmp_path: Path) -> None:
    files = {
        "pytest.ini": "[pytest]\nmarkers =\n long\n alone\naddopts = --disable-plugin-autoload\n",
        "tests/unit/part/test_a.py": "import pytest\ndef test_fast(): ...\n@pytest.mark.long\ndef test_slow(): ...\n",
        "tests/browser/test_b.py": "def test_page(): ...\n",
        ALONE_FILES[0]: "import pytest\ndef test_gang(): ...\n@pytest.mark.alone\ndef test_ray(): ...\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    def collected(tier: str) -> set[str]:
        argv = [sys.executable, "-m", "pytest", "-p", "tests.tiers", f"--tier={tier}", "--co", "-q", str(tmp_path)]
        lines = subprocess.check_output(argv, cwd=ROOT, text=True).splitlines()
        return {line.partition("::")[2] for line in lines if "::" in line}

    assert collected("long") == {"test_slow", "test_page", "test_gang"}
    assert collected("alone") == {"test_ray"}
    (tmp_path / "tests/browser/conftest.py").write_text("import not_installed\n")
    assert collected("quick") == {"test_fast"}
