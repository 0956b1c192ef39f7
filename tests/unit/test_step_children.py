"""The event loop of `srun` and of the daemon of a node."""

import subprocess
import sys

PROGRAM = """
import functools, os, signal, subprocess
from depalma.ctl.slurm.steps.children import Children, run_with_children

async def main():
    Children()

# The storm can fill the loop's socket, and a loop reads that until it is empty. So the storm is quiet and has an end.
signal.set_wakeup_fd = functools.partial(signal.set_wakeup_fd, warn_on_full_buffer=False)
script = f"echo; n=0; while [ $((n += 1)) -lt 500000 ] && kill -CHLD {os.getpid()}; do :; done"
storm = subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE)
storm.stdout.readline()
for _ in range(300):
    run_with_children(main())
storm.kill()
"""


def test_a_child_that_ends_while_the_loop_closes_prints_nothing():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    assert "Bad file descriptor" not in done.stderr
