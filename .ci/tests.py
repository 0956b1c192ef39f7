#!/usr/bin/env python3
"""Runs pytest for CI. A wrong result fails at once; only a test whose wait timed out is repeated.

Each `run` leaves a record in a directory. `judge` reads these records when all runs have ended.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import subprocess
import sys
import tempfile
from collections import Counter
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any
from uuid import uuid4

#: A test that timed out must pass this often in a row.
REPEATS = 3
#: More timeouts than these in one CI run are no accident of a busy machine.
MOST_REPEATED = 3
COSTLIEST_SHOWN = 25
#: Where nothing else may be skipped, a reason that begins so is accepted, since no installation could remove it.
KERNEL_LACKS = "this kernel "
#: The variables that make a test do the same again.
REPEATING_VARIABLES = ("DEPALMA_TEST_SEED", "DEPALMA_TEST_PYTHON")
DURATIONS = Path("tests/durations.json")


@dataclass
class Record:
    """The outcome of one run of pytest, and what is needed to repeat a part of it."""

    python: str
    variables: dict[str, str]
    #: `passed`, `skipped`, `timed out` or `failed`, by test
    outcomes: dict[str, str] = field(default_factory=dict)
    #: the output of each failure, by what has to run again: a test, or its whole file if a fixture timed out
    timeouts: dict[str, str] = field(default_factory=dict)
    #: by test, with its fixtures and the processes that it has started
    processor_s: dict[str, float] = field(default_factory=dict)
    #: whether every test has ended
    is_whole: bool = False

    @property
    def suite(self) -> str:
        return self.variables.get("DEPALMA_TEST_SUITE", "")

    def tests(self, outcome: str) -> list[str]:
        return [test for test, found in self.outcomes.items() if found == outcome]

    def command(self, test: str) -> str:
        """Returns the shell command that repeats a test or a file."""
        names = [name for name in REPEATING_VARIABLES if name in self.variables]
        settings = [f"{name}={shlex.quote(self.variables[name])}" for name in names]
        suite = ["--suite", self.suite] if self.suite and "DEPALMA_TEST_PYTHON" not in names else []
        return " ".join([*settings, "bin/test", *suite, shlex.quote(test)])


class Recorder:
    """A plugin of pytest that fills a record, and stops the run at the first wrong result."""

    def __init__(self, record: Record, *, may_skip: bool, may_repeat: bool, keep_going: bool) -> None:
        self.record = record
        self.session: Any = None
        self._may_skip = may_skip
        self._may_repeat = may_repeat
        self._keep_going = keep_going

    def pytest_sessionstart(self, session: Any) -> None:
        self.session = session

    def pytest_collectreport(self, report: Any) -> None:
        if report.failed or self._is_forbidden_skip(report):
            self._fail(report)

    def pytest_runtest_logreport(self, report: Any) -> None:
        record, test = self.record, report.nodeid
        record.processor_s[test] = record.processor_s.get(test, 0.0) + getattr(report, "processor_s", 0.0)
        if report.failed and self._keep_going:  # pytest's own summary may be minutes away
            print(f"\n{test} has failed:\n{report.longreprtext}", flush=True)
        if record.outcomes.get(test) == "failed":
            return
        if report.failed and self._may_repeat and getattr(report, "timed_out", False):
            record.outcomes[test] = "timed out"
            # Other tests share what a fixture makes, or have left it in the state in which it timed out.
            again = test if report.when == "call" else file_of(test)
            record.timeouts.setdefault(again, "\n".join([report.longreprtext, report.capstdout, report.capstderr]))
        elif report.failed or self._is_forbidden_skip(report):
            self._fail(report)
        elif report.skipped or report.when == "call":
            record.outcomes.setdefault(test, report.outcome)

    def _is_forbidden_skip(self, report: Any) -> bool:
        if self._may_skip or not report.skipped or hasattr(report, "wasxfail"):
            return False
        return not _reason_of_skip(report).startswith(KERNEL_LACKS)

    def _fail(self, report: Any) -> None:
        self.record.outcomes[report.nodeid] = "failed"
        if report.skipped:
            print(f"\nerror: {report.nodeid} may not be skipped here: {_reason_of_skip(report)}")
        if not self._keep_going:
            # With pytest-xdist, the session that hands out the tests is another object.
            runner = self.session.config.pluginmanager.get_plugin("dsession") or self.session
            runner.shouldstop = "a test has failed"


def _reason_of_skip(report: Any) -> str:
    _file, _line, message = report.longrepr
    return str(message).removeprefix("Skipped: ")


def file_of(test: str) -> str:
    return test.split("::")[0]


def read_records(directory: Path) -> list[Record]:
    return [Record(**json.loads(path.read_text(encoding="utf-8"))) for path in sorted(directory.glob("*.json"))]


def run(options: argparse.Namespace) -> int:
    """Runs pytest. Returns 0 if every test has ended, and none has failed but by a wait that may be repeated."""
    import pytest

    sys.path[0] = os.getcwd()  # as with `python -m pytest`
    variables = {
        name: value
        for name, value in os.environ.items()
        if name.startswith("DEPALMA_") or name in ("PATH", "PYTHONHASHSEED")
    }
    record = Record(sys.executable, {**variables, "TMPDIR": tempfile.gettempdir()})
    recorder = Recorder(
        record, may_skip=not options.no_skips, may_repeat=not options.no_repeats, keep_going=options.keep_going
    )
    plugins = ["-p", "tests.timeouts", "-p", "tests.processor_time"]
    code = pytest.main(["--tb=short", *plugins, *options.arguments], plugins=[recorder])
    record.is_whole = bool(record.outcomes) and len(record.outcomes) == recorder.session.testscollected
    (options.records / f"{uuid4().hex}.json").write_text(json.dumps(asdict(record)), encoding="utf-8")

    if failed := record.tests("failed"):
        print("error: these commands repeat what has failed:", *map(record.command, failed), sep="\n  ")
    elif code != (pytest.ExitCode.TESTS_FAILED if record.timeouts else pytest.ExitCode.OK):
        print(f"error: pytest has ended with exit code {int(code)}")
    elif not record.is_whole:
        print(f"error: {len(record.outcomes)} of {recorder.session.testscollected} tests have ended")
    else:
        return 0
    return 1


def passes_again(record: Record, what: str) -> bool:
    """Runs a test or a file once more, with the Python, seed and file system of its first run."""
    tests = [test for test in record.outcomes if what in (test, file_of(test))]
    with tempfile.TemporaryDirectory() as directory:
        argv = [record.python, __file__, "run", "--no-repeats", directory, "-q", *tests]
        if subprocess.run(argv, env=os.environ | record.variables, check=False).returncode:
            return False
        (repeat,) = read_records(Path(directory))
    return all(repeat.outcomes.get(test) == "passed" for test in tests if record.outcomes[test] != "skipped")


def judge(options: argparse.Namespace) -> int:
    """Repeats what has timed out, and sums up. Returns 0 if all tests have passed in the end."""
    records = read_records(options.records)
    counts = Counter(outcome for record in records for outcome in record.outcomes.values())
    timeouts = [(record, what) for record in records for what in record.timeouts]
    lines = [f"FAILED: {record.command(test)}" for record in records for test in record.tests("failed")]
    if len(timeouts) > MOST_REPEATED:
        lines.append(f"error: more than {MOST_REPEATED} waits have timed out, so none is repeated")
    is_good = not lines
    for record, what in timeouts:
        print(f"\n== timed out: {what}\n{record.timeouts[what]}", flush=True)
        is_good = is_good and all(passes_again(record, what) for _ in range(REPEATS))
        verdict = f"TIMED OUT, then passed {REPEATS} times" if is_good else "FAILED"
        lines.append(f"{verdict}: {record.command(what)}")
    counts["passed" if is_good else "failed"] += counts["timed out"]
    print("", *lines, f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped", sep="\n")
    return 0 if is_good and counts["passed"] else 1


def seconds_of_files(record: Record) -> Counter[str]:
    files: Counter[str] = Counter()
    for test, seconds in record.processor_s.items():
        files[file_of(test)] += seconds
    return files


def print_costs(options: argparse.Namespace) -> int:
    """Prints where the processor time went. A test that ran on several Pythons counts each time."""
    records = read_records(options.records)
    files = sum(map(seconds_of_files, records), Counter())
    tests = sum((Counter(record.processor_s) for record in records), Counter())
    for title, totals in (("files", files), ("tests", tests)):
        print(f"\nthe most expensive {title}, of {totals.total():.0f} processor seconds:")
        for name, seconds in totals.most_common(COSTLIEST_SHOWN):
            print(f"{seconds:7.1f} s  {name[:160]}")
    return 0


def record_durations(options: argparse.Namespace) -> int:
    """Writes the processor seconds of each file to tests/durations.json, for each suite that has run to its end."""
    recorded = {
        record.suite: {file: round(seconds, 1) for file, seconds in seconds_of_files(record).items()}
        for record in read_records(options.records)
        if record.is_whole and "DEPALMA_TEST_PYTHON" not in record.variables
    }
    if not recorded:
        print(f"error: {options.records} has no record of a whole suite; run .ci/run first")
        return 1
    durations = json.loads(DURATIONS.read_text(encoding="utf-8")) | recorded
    DURATIONS.write_text(json.dumps(durations, indent=1, sort_keys=True) + "\n", encoding="utf-8")
    for suite, files in sorted(recorded.items()):
        print(f"{suite}: {sum(files.values()) / 60:.1f} processor minutes")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    for name, action in (("run", run), ("judge", judge), ("costs", print_costs), ("durations", record_durations)):
        command = commands.add_parser(name, help=action.__doc__)
        command.add_argument("records", type=Path, help="The directory of the records; .ci/run uses .ci/last-run.")
        command.set_defaults(action=action)
    running = commands.choices["run"]
    running.add_argument("--no-skips", action="store_true", help="Fail a test that skips for a missing tool.")
    running.add_argument("--no-repeats", action="store_true", help="Fail a test whose wait times out.")
    running.add_argument("--keep-going", action="store_true", help="Run the other tests after one has failed.")
    running.add_argument("arguments", nargs=argparse.REMAINDER, help="These go to pytest.")
    options = parser.parse_args()
    return int(options.action(options))


if __name__ == "__main__":
    sys.exit(main())
