#!/usr/bin/env python3
"""Runs pytest for CI, and in the end once more, alone on the machine, what has failed.

.ci/tests.py run RECORDS [pytest arguments]
    One run, by the Python that runs this; its outcome goes to the directory RECORDS.
    Exit code 0: it has run to its end, even if tests failed.
.ci/tests.py judge RECORDS
    Prints the slowest tests, tries again what failed in any of the runs, and sums up.
    Exit code 0: everything has passed, at most three tests only now (FLAKY).

A test that failed is tried by itself. Where it was a fixture, its whole file is: other tests share what the fixture
made, or may be those that left something behind. That is one flake, however many tests it hit.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any
from uuid import uuid4

MOST_FLAKY = 3
SLOWEST_SHOWN = 25


class Recorder:
    """A plugin of pytest that notes how each test ended."""

    def __init__(self) -> None:
        self.outcomes: dict[str, str] = {}
        self.shared: set[str] = set()  #: files in which a fixture failed
        self.seconds: dict[str, float] = {}  #: by test, with its fixtures
        self.collected = 0
        self.uncollected: list[str] = []

    def pytest_runtest_logreport(self, report: Any) -> None:
        self.seconds[report.nodeid] = self.seconds.get(report.nodeid, 0.0) + report.duration
        if report.failed:
            self.outcomes[report.nodeid] = "failed"
            if report.when in ("setup", "teardown"):
                self.shared.add(file_of(report.nodeid))
        elif report.skipped or report.when == "call":
            self.outcomes.setdefault(report.nodeid, report.outcome)

    def pytest_collectreport(self, report: Any) -> None:
        if report.failed:
            self.uncollected.append(report.nodeid)

    def pytest_sessionfinish(self, session: Any) -> None:
        self.collected = session.testscollected

    def count(self, outcome: str) -> int:
        return list(self.outcomes.values()).count(outcome)

    def again(self) -> dict[str, list[str]]:
        """Returns what to run again, and the failed tests that are in it."""
        found: dict[str, list[str]] = {}
        for test in (test for test, outcome in self.outcomes.items() if outcome == "failed"):
            found.setdefault(file_of(test) if file_of(test) in self.shared else test, []).append(test)
        return found


def file_of(test: str) -> str:
    return test.split("::")[0]


def run(records: Path, arguments: list[str]) -> int:
    """Returns the exit code: that of pytest, but 0 when there are failed tests and nothing else was wrong."""
    import pytest

    sys.path[0] = os.getcwd()  # as with `python -m pytest`
    recorder = Recorder()
    code = int(pytest.main(["--tb=short", *arguments], plugins=[recorder]))  # logs of CI are cut
    failures = recorder.count("failed")
    problem = ""
    if recorder.uncollected:
        problem = f"could not be collected: {', '.join(recorder.uncollected)}"
    elif code != (pytest.ExitCode.TESTS_FAILED if failures else pytest.ExitCode.OK):
        problem = f"pytest ended with exit code {code} after {failures} failed tests"
    elif len(recorder.outcomes) != recorder.collected:
        problem = f"{len(recorder.outcomes)} of {recorder.collected} tests have ended"
    if problem:
        print(f"error: this run cannot be judged: {problem}", file=sys.stderr)
        return code or 1
    record = {
        "python": sys.executable,
        "temporary": tempfile.gettempdir(),
        "passed": recorder.count("passed"),
        "skipped": recorder.count("skipped"),
        "again": recorder.again(),
        "seconds": recorder.seconds,
    }
    (records / f"{uuid4().hex}.json").write_text(json.dumps(record), encoding="utf-8")
    return 0


def passes_alone(first_run: dict[str, Any], what: str, tests: list[str], records: Path) -> bool:
    """Returns whether all of a file, or one test, passes now: with the same Python, on the same file system."""
    directory = records / uuid4().hex
    directory.mkdir()
    print(f"\n== once more, alone: {what}", flush=True)
    argv = [first_run["python"], __file__, "run", str(directory), "-q", what]
    done = subprocess.run(argv, env={**os.environ, "TMPDIR": first_run["temporary"]}, check=False)
    if done.returncode:
        return False
    (record,) = (json.loads(path.read_text(encoding="utf-8")) for path in directory.glob("*.json"))
    return not record["again"] and record["passed"] >= len(tests)


def print_slowest(runs: list[dict[str, Any]]) -> None:
    """Prints where the time went. A test that ran on several Pythons counts each time."""
    tests: Counter[str] = Counter()
    files: Counter[str] = Counter()
    for record in runs:
        for test, seconds in record["seconds"].items():
            tests[test] += seconds
            files[file_of(test)] += seconds
    for title, totals in (("files", files), ("tests", tests)):
        print(f"\nthe slowest {title}, of {totals.total():.0f} s in all processes:", flush=True)
        for name, seconds in totals.most_common(SLOWEST_SHOWN):
            print(f"{seconds:7.1f} s  {name[:160]}", flush=True)


def judge(records: Path) -> int:
    """Returns the exit code. Once it is certain that CI fails, nothing more is tried."""
    runs = [json.loads(path.read_text(encoding="utf-8")) for path in sorted(records.glob("*.json"))]
    print_slowest(runs)
    passed, failed = sum(run["passed"] for run in runs), 0
    flaky, lines = 0, []
    for first_run, what, tests in ((run, *pair) for run in runs for pair in run["again"].items()):
        lost = failed or flaky > MOST_FLAKY
        good = not lost and passes_alone(first_run, what, tests, records)
        flaky += good
        if good and flaky <= MOST_FLAKY:
            passed += len(tests)
        else:
            failed += len(tests)
        hit = "" if tests == [what] else f" (fixtures of {', '.join(test.partition('::')[2] for test in tests)})"
        lines.append(f"{'FLAKY' if good else 'FAILED'} {what}{hit}{', not tried again' if lost else ''}")
    lines.append(f"{passed} passed, {failed} failed, {sum(run['skipped'] for run in runs)} skipped")
    print("", *lines, sep="\n", flush=True)
    if flaky > MOST_FLAKY:
        print(f"error: more than {MOST_FLAKY} tests passed only when they were tried again", file=sys.stderr)
    return 1 if failed or not passed else 0


def main() -> int:
    match sys.argv[1:]:
        case ["run", records, *arguments]:
            return run(Path(records), arguments)
        case ["judge", records]:
            return judge(Path(records))
    print(__doc__, file=sys.stderr)
    return 2


if __name__ == "__main__":
    sys.exit(main())
