"""A user's program on Dask. At each `input` it tells the test where it is, and waits for it."""

import json
import os
import signal
import socket
import sys
import time
from pathlib import Path

import dask.array as da
import distributed
import numpy as np
from dask import config

from depalma import Client
from depalma.integrations.dask import DepalmaCluster


def tell(value):
    input(json.dumps(value) + "\n")


def scaled(block, block_id=None):
    import factor  # of the project

    if block_id == (7, 0):  # The other blocks are on their way meanwhile.
        Path(GATE + ".reached").touch()
        while not os.path.exists(GATE):
            time.sleep(0.05)
    return block * factor.FACTOR


GATE = sys.argv[1]
Path("factor.py").write_text("FACTOR = 2")
client = Client(project=".", python=sys.executable, deadline_s=60)
with DepalmaCluster(memory="1G", dashboard=True) as cluster, distributed.Client(cluster) as dask:
    Path("factor.py").write_text("FACTOR = 3")  # too late for this cluster
    cluster.scale(2)
    dask.wait_for_workers(2, timeout=120)
    before = dask.run(lambda dask_worker: (socket.gethostname(), dask_worker.memory_manager.memory_limit))
    tell({"scheduler": cluster.scheduler.addresses[0], "dashboard": cluster.dashboard_link, "workers": before})

    numbers = np.arange(160_000).reshape(400, 400)
    rows = da.from_array(numbers, chunks=(50, 400)).map_blocks(scaled, meta=numbers[:0, :0])
    assert (rows.rechunk((400, 50), method="p2p").compute() == 2 * numbers).all()
    assert dask.run(os.getpid).keys() == before.keys()

    kept = dask.scatter("cannot be computed again", workers=[min(before)])
    tell(dask.run(os.getenv, "DEPALMA_JOB_ID")[min(before)])
    assert kept.result(60) == "cannot be computed again"
    dask.wait_for_workers(2, timeout=120)
    del kept

    with config.set({"distributed.deploy.lost-worker-timeout": "10ms"}):
        crashed, pid = dask.run(os.getpid).popitem()
        os.kill(pid, signal.SIGKILL)
        while crashed in dask.nthreads():
            time.sleep(0.05)
        dask.wait_for_workers(2, timeout=120)

    cluster.adapt(minimum=0, maximum=1, interval="200ms")
    tell("idle")
    tell(dask.submit(pow, 2, 10).result(120))

# The workers of these never start. One cluster loses its scheduler, and the other is left to the program's end.
lost, unclosed = DepalmaCluster(1, hold=True), DepalmaCluster(1, hold=True)
lost.scheduler.job.cancel()
while lost.status != distributed.Status.closed:
    time.sleep(0.05)
