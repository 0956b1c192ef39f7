"""The work that goes on while a cluster is upgraded, and the check that none of it was lost or done twice."""

from __future__ import annotations

import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from chaos.waiting import wait_until
from depalma import Client, JobHandle
from tests.compat.releases import Release

STEADY_LOAD = Path(__file__).with_name("steady_load.py")
#: Commits a number again and again, and lets none be printed twice or left out.
COUNTS = """number=$(cat ckpt/number 2>/dev/null || echo 0)
until test -e "$0"; do
  number=$((number + 1)); echo $number >ckpt/number; depalmactl checkpoint >/dev/null; echo $number; sleep 0.5
done"""


@dataclass
class Load:
    """A client that submits commands, maps and calls, and a command that commits checkpoints."""

    program: subprocess.Popen[str]
    rounds: Path  #: has a byte for each round of submissions
    counter: JobHandle

    def goes_on(self) -> None:
        """Waits until the client has submitted more, and the counter has committed."""
        before = self._progress()
        wait_until(
            self._progress,
            lambda now: all(map(int.__gt__, now, before, strict=True)),
            within_s=90,
            what="the load goes on",
        )

    def _progress(self) -> tuple[int, int]:
        assert self.program.poll() is None, self.program.communicate()
        (task,) = self.counter.tasks()
        return self.rounds.stat().st_size, task.checkpoint.version if task.checkpoint else 0


@contextmanager
def under_load(release: Release, variables: dict[str, str], directory: Path, client: Client) -> Iterator[Load]:
    """Runs the load with the client of a release. At the end, each call must have its result, and each task one run."""
    marks, end = directory / "marks", directory / "end"
    spec = {"kind": "command", "argv": ["sh", "-ec", COUNTS, str(end)], "checkpoint": "ckpt", "cpus": 0.1}
    counter = client.job(client.post("/v1/jobs", spec)["id"])
    with subprocess.Popen(
        [sys.executable, STEADY_LOAD, marks], env=release.environment(**variables), cwd=directory,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
    ) as program:  # fmt: skip
        try:
            assert program.stdout.readline() == "begun\n", program.communicate()
            load = Load(program, marks.with_suffix(".rounds"), counter)
            load.goes_on()
            yield load
            stdout, stderr = program.communicate(timeout=200)
        finally:
            program.kill()
            end.touch()
    assert program.returncode == 0, stderr
    told = json.loads(stdout)
    assert (told["package"], told["wrong"]) == (str(release.source / "depalma"), [])

    assert [attempt.state for attempt in counter.wait(60).tasks()[0].attempts] == ["succeeded"]
    numbers = counter.logs().split()
    assert numbers == [str(number + 1) for number in range(len(numbers))]
    assert (counter.checkpoint(directory / "counted") / "number").read_text().strip() == numbers[-1]

    tasks = [task.id for job in told["jobs"].values() for task in client.job(job).wait(60).tasks("succeeded")]
    assert len(tasks) == 5 * told["rounds"]
    said = Counter(tuple(line.split()[:2]) for line in marks.read_text().splitlines())
    assert said == {(word, task): 1 for task in tasks for word in ("begin", "end")}
    indices = [event.index for event in client.events(0)]
    assert indices == list(range(indices[0], indices[0] + len(indices)))
