"""Edits files outside of jobs with `reuse` at random, and checks that no way to them ever gives an old result."""

from __future__ import annotations

import random
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from depalma import Client, JobFailed, JobHandle
from tests.support.seeds import SEED

#: Each prints the file `value`, which it reaches in its own way. `OUT` stands for the directory outside.
LINES = {
    "path": "cat OUT/value",
    "link": "ln -s OUT there; cat there/value; rm there",
    "settings": "echo file=OUT/value > settings; . ./settings; cat $file",
    "variable": "cat $THERE/value",
    "home": "HOME=OUT; cat ~/value",
    "directory": "cd OUT; cat value",
}
#: Finds what an earlier task has left in its home or temporary directory, and leaves something itself.
LEAVES = 'for at in ~ "${TMPDIR:-/tmp}"; do test ! -e "$at/.left"; echo it > "$at/.left"; done'


@contextmanager
def outside_directory() -> Iterator[Path]:
    """Yields a directory that all accounts and sandboxes may write, and that is not in /dev/shm, as `tmp_path` may be.

    It needs root.
    """
    with tempfile.TemporaryDirectory(dir="/var/lib", prefix="depalma-test-") as name:
        Path(name).chmod(0o777)
        yield Path(name)


def check_random_edits(client: Client, outside: Path, rounds: int, **options: Any) -> None:
    """A task gets the newest value if `reads` names its path, and fails otherwise. It is reused only without edits."""
    rng, value = random.Random(SEED), outside / "value"
    known: dict[str, str | None] = {}

    def command(way: str, **more: Any) -> tuple[str | None, JobHandle]:
        line = LINES[way].replace("OUT", str(outside))
        job = client.command(["sh", "-ec", f"{LEAVES}; {line}"], env={"THERE": str(outside)}, **more, **options)
        return job.logs().strip() if job.wait(100).state == "succeeded" else None, job

    def function(_: str, **more: Any) -> tuple[str | None, JobHandle]:
        job = client.map("subprocess:check_output", [["cat", str(value)]], **more, **options)
        try:
            return next(iter(job.results(100))).decode(), job
        except JobFailed:
            return None, job

    for round_ in range(rounds):
        if round_ == 0 or rng.random() < 0.6:
            value.write_text(f"{round_:03}")  # The size stays the same.
            value.chmod(0o666)
        for run, way in ((command, rng.choice(sorted(LINES))), (function, "")):
            found, job = run(way, reuse=True)
            assert found is None, (way, "has read outside")
            assert "--reads PATH" in "".join(job.tasks()[0].warnings)

            found, job = run(way, reuse=True, reads=outside)
            assert found == value.read_text(), (way, job.tasks()[0].error, job.logs(stream="stderr"))
            assert bool(job.tasks()[0].reused_from) == (known.get(way) == found)
            known[way] = found

    job = client.command(["sh", "-c", f"echo lost > {value}"], reuse=True, reads=outside, **options)
    assert (job.wait(100).state, value.read_text()) == ("failed", known[""]), "a reused task would not repeat that"
