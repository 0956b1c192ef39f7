"""What user code and large data cost: `python benchmarks/shipping.py`. Three masters, two slots; needs NumPy."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import numpy as np  # bin/quickstart makes a .venv with it

from depalma import LocalCluster


def disk_bytes(cluster: LocalCluster) -> int:
    """Returns the size of the blobs of all masters and hosts."""
    return sum(
        path.stat().st_size for path in Path(cluster.directory).glob("**/blobs/*/*") if path.parent.name != "tmp"
    )


@contextmanager
def measured(name: str, cluster: LocalCluster) -> Iterator[None]:
    """Prints the time, the client's processor time and the disk space that a block takes."""
    before, began_s, used_s = disk_bytes(cluster), time.perf_counter(), sum(os.times()[:4])
    yield
    wall_s, cpu_s = time.perf_counter() - began_s, sum(os.times()[:4]) - used_s
    print(f"{name:46}{wall_s:6.2f} s, client {cpu_s:.2f} s, blobs {(disk_bytes(cluster) - before) / 1e6:.0f} MB")


def main() -> None:
    """Runs each case once."""
    with LocalCluster(masters=3, agents=1, slots=2) as cluster, cluster.client() as client:
        list(client.map(lambda n: np.ones(n), range(4)).results())
        executor, matrix = client.executor(), np.random.default_rng().random((4000, 1000))
        for name, each in (("executor", executor), ("client.submit", client)):
            data = os.urandom(10_000_000)
            with measured(f"100 closures of 10 MB, {name}", cluster):
                futures = [each.submit(lambda n=n, data=data: data[n]) for n in range(100)]
                assert bytes(future.result() for future in futures) == data[:100]
        with measured("30 calls with a matrix of 32 MB", cluster):
            for future in [executor.submit(partial(np.take, matrix, n)) for n in range(30)]:
                future.result()
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "helpers.py").write_text("def same(x): return x\n")
            program = "import depalma, helpers; depalma.Client().submit(helpers.same, 1).result()"
            where = {"DEPALMA_MASTERS": ",".join(cluster.masters), "DEPALMA_TOKEN_FILE": cluster.token_file}
            with measured("a fresh process with an own module", cluster):
                subprocess.run([sys.executable, "-c", program], cwd=directory, env=os.environ | where, check=True)
            sys.path.append(directory)
            for name, function in (("the script", lambda x: x), ("an own module", __import__("helpers").same)):
                with measured(f"20,000 no-ops of {name}", cluster), client.executor() as executor:
                    list(executor.map(function, range(20_000)))


if __name__ == "__main__":
    main()
