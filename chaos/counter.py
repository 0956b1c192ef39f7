"""The long task of F30: `counter.py DIRECTORY` counts until there is a file `end`, and commits checkpoints.

It resumes from its checkpoint alone. The directory is only for the judge: a lock shows two live attempts, and a log has
the lines of `task_log.py`, in which `resumed` and `committed` carry the count in place of a process id.
"""

from __future__ import annotations

import fcntl
import os
import sys
import time
from pathlib import Path

import depalma

STEP_S = 0.5
STEPS_A_CHECKPOINT = 4


def main(witness: Path) -> None:
    """Counts."""
    task = f"{os.environ['DEPALMA_JOB_ID']}.{os.environ['DEPALMA_TASK_INDEX']}"

    def say(word: str, number: int = 0) -> None:
        now = time.clock_gettime(time.CLOCK_BOOTTIME)
        with (witness / "log").open("a") as log:
            log.write(f"{word} {task} {os.environ['DEPALMA_ATTEMPT']} {number} {now}\n")

    try:
        fcntl.flock(os.open(witness / task, os.O_CREAT), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        say("held")
    say("start", os.getpid())
    file = Path(os.environ["DEPALMA_CHECKPOINT"], "count")
    count = int(file.read_text()) if file.exists() else 0
    say("resumed", count)
    while not (witness / "end").exists():
        time.sleep(STEP_S)
        count += 1
        say("alive")
        if count % STEPS_A_CHECKPOINT == 0:
            Path("count.new").write_text(str(count))
            os.replace("count.new", file)
            try:
                depalma.checkpoint()
            except depalma.DepalmaError:
                say("refused", count)
            else:
                say("committed", count)
    say("stop")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
