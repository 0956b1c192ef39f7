"""Saves its state piece by piece, and stops at the moments of a plan, for test_checkpoint_versions.py.

Each entry of the plan is `WAY,MOMENT`. An attempt that has loaded a whole state takes the next entry, and stops when it
has passed so many moments. The directory `shared` is how it tells the test, and its later attempts.
"""

import os
import signal
import sys
from pathlib import Path

import depalma

shared, (steps, pieces, commits), plan = Path(sys.argv[1]), map(int, sys.argv[2:5]), sys.argv[5:]
state, acknowledged = Path("ckpt/state"), shared / "acknowledged"


def lines_of(step):
    return [f"{step}:{piece}\n" for piece in range(pieces)]


done = int(state.read_text().partition(":")[0]) if state.exists() else 0
if done and state.read_text() != "".join(lines_of(done)):
    sys.exit("the state is damaged")
if acknowledged.exists() and done < int(acknowledged.read_text()):
    (shared / "commit lost").touch()

number = len(list(shared.glob("stopped*")))
way, moments = plan[number].split(",") if number < len(plan) else ("", "-1")
moments_left = int(moments)
if way == "handler exits":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))


def pass_moment():
    global moments_left
    moments_left -= 1
    if moments_left != -1:
        return
    (shared / f"stopped{number}").touch()
    if way == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    if way == "exit code":
        sys.exit(85)
    while True:
        signal.pause()


for step in range(done + 1, steps + 1):
    with open("rows", "a") as rows:
        print(step, file=rows)
    for piece, line in enumerate(lines_of(step)):
        with state.open("a" if piece else "w") as file:
            file.write(line)
        pass_moment()
    if commits:
        depalma.checkpoint()
        acknowledged.write_text(str(step))
    pass_moment()
