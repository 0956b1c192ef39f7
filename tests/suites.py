"""A plugin of pytest that runs one suite: `-p tests.suites --suite NAME`.

As a program, it prints the names of all suites, or with the argument `later` those that are not in the first stage.

Each test is in exactly one suite: that of the longest pattern in suites.toml that matches its id. If that is a suite of
the first stage and the test has the marker `long`, it is in the suite `long` instead.
"""

from __future__ import annotations

import json
import math
import re
import sys
import tomllib
from functools import cache
from pathlib import Path

import pytest

#: The suites that `.ci/run` runs.
FIRST_STAGE = ("quick", "features", "faults")
PATTERNS: dict[str, list[str]] = tomllib.loads(Path(__file__).with_name("suites.toml").read_text(encoding="utf-8"))
#: The processor seconds of each file, by suite, as `.ci/tests.py durations` has recorded them.
DURATIONS = Path(__file__).with_name("durations.json")


@cache
def _compiled(pattern: str) -> re.Pattern[str]:
    """Only `*` is special, since the ids of tests have brackets."""
    return re.compile(".*".join(map(re.escape, pattern.split("*"))), re.DOTALL)


@cache
def _rules_of(file: str) -> list[tuple[re.Pattern[str], str]]:
    """Returns the suites that get tests of a file, each with a pattern for their names. The first match decides."""
    rules = []
    pairs = [(pattern, suite) for suite, patterns in PATTERNS.items() for pattern in patterns]
    for pattern, suite in sorted(pairs, key=lambda pair: len(pair[0]), reverse=True):
        files, _, names = pattern.partition("::")
        if _compiled(f"tests/{files}").fullmatch(file):
            rules.append((_compiled(f"{names}*"), suite))
            if not names:
                return rules
    raise LookupError(f"{file} is in no suite")


def suite_of(test: str, *, is_long: bool = False) -> str:
    """Returns the suite of the test with this id."""
    file, _, name = test.partition("::")
    suite = next(suite for names, suite in _rules_of(file) if names.fullmatch(name))
    return "long" if is_long and suite in FIRST_STAGE else suite


def suites_of(file: str) -> set[str]:
    """Returns the suites in which a file can have tests, whatever their names and markers."""
    suites = {suite for _, suite in _rules_of(file)}
    return suites if suites.isdisjoint(FIRST_STAGE) else {*suites, "long"}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite", choices=list(PATTERNS), required=True, help="Run only the tests of this suite.")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keeps a suite from importing other files, which may need packages that are not installed."""
    if not collection_path.is_relative_to(config.rootpath / "tests"):
        return None
    # Entering a directory imports its conftest.py.
    files = collection_path.rglob("test_*.py") if collection_path.is_dir() else [collection_path]
    names = (file.relative_to(config.rootpath).as_posix() for file in files if file.match("test_*.py"))
    return None if any(config.getoption("suite") in suites_of(name) for name in names) else True


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item], config: pytest.Config) -> None:
    """Runs the most expensive files first, so that no process is left with one when the others have ended."""
    suite = config.getoption("suite")
    chosen, others = [], []
    for item in items:
        is_long = item.get_closest_marker("long") is not None
        (chosen if suite_of(item.nodeid, is_long=is_long) == suite else others).append(item)
    config.hook.pytest_deselected(items=others)
    seconds = json.loads(DURATIONS.read_text(encoding="utf-8")).get(suite, {})
    # A file that is not recorded yet may be an expensive one.
    items[:] = sorted(chosen, key=lambda item: seconds.get(item.nodeid.partition("::")[0], math.inf), reverse=True)


if __name__ == "__main__":
    left_out = FIRST_STAGE if sys.argv[1:] == ["later"] else ()
    print(*(suite for suite in PATTERNS if suite not in left_out))  # noqa: T201
