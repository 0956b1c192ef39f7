"""Runs `depalmactl` between pipes that do not block, as Node.js and ssh may leave them."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor


def through_nonblocking_pipes(environment, *words, data=b""):
    """Returns the output of a command that gets `data` and succeeds. Both go slowly, so pipes run empty and full."""
    (its_input, feeding), (reading, its_output) = os.pipe(), os.pipe()
    os.set_blocking(its_input, False)
    os.set_blocking(its_output, False)
    command = [sys.executable, "-m", "depalma.ctl", *words]

    def feed():
        with open(feeding, "wb", buffering=0) as pipe:
            for start in range(0, len(data), 16):
                pipe.write(data[start : start + 16])

    with ThreadPoolExecutor(1) as pool, open(reading, "rb", buffering=0) as pipe:
        with subprocess.Popen(command, env=environment, stdin=its_input, stdout=its_output) as process:
            os.close(its_input)
            os.close(its_output)
            fed = pool.submit(feed)
            output = b"".join(iter(lambda: pipe.read(16), b""))
        assert process.returncode == 0
        fed.result()
    return output
