"""mypy, as CI configures it, finds a forgotten `yield from` (.ci/unrun_steps.py)."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from tests.support.user_projects import write

ROOT = Path(__file__).parents[2]
HANDLERS = """
from depalma.steps import Steps, at_once

def problem() -> Steps[str]:
    yield
    return ""

class Job:
    def cancel(self) -> Steps[None]:
        yield

class Timer:
    def cancel(self) -> None: ...

def handler(job: Job, timer: Timer) -> Steps[object]:
    def inner() -> Steps[None]:
        yield

    problem()  # forgotten
    job.cancel()  # forgotten
    inner()  # forgotten
    if wrong := problem():  # forgotten
        return wrong
    only_tested = problem()  # forgotten
    if only_tested is not None:
        return problem() or 1  # forgotten
    timer.cancel()
    at_once(job.cancel())
    later = problem()
    return (yield from later) or (yield from problem())
"""


def test_exactly_the_forgotten_ones_are_reported(tmp_path: Path) -> None:
    steps = (ROOT / "depalma/master/state/steps.py").read_text()
    write(tmp_path / "depalma", {"__init__.py": "", "steps.py": steps, "handlers.py": HANDLERS})
    mypy = [sys.executable, "-m", "mypy", "--config-file", ROOT / "pyproject.toml", "depalma"]

    done = subprocess.run(mypy, cwd=tmp_path, capture_output=True, text=True, check=False)

    reported = [int(line) for line in re.findall(r":(\d+): error: This generator is never run", done.stdout)]
    forgotten = [number for number, line in enumerate(HANDLERS.splitlines(), 1) if line.endswith("# forgotten")]
    assert (done.returncode, reported) == (1, forgotten), done.stdout + done.stderr
