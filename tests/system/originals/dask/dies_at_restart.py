"""dask/distributed#7312: a worker dies again while its nanny restarts it, before it has connected."""

import os

from clusters import cluster_of, until
from distributed import Client

PRELOAD = f"""
import os
def dask_setup(worker):
    with open({os.path.abspath("starts.txt")!r}, "a") as file:
        file.write("x")
    if os.path.getsize(file.name) == 2:
        os._exit(1)
"""

if __name__ == "__main__":
    with cluster_of(1, preload=[PRELOAD]) as cluster, Client(cluster) as client:
        pid = client.submit(os.getpid).result()
        # A worker takes tasks a moment before its nanny is ready to restart it.
        until(lambda: "running" in client.run(lambda dask_worker: dask_worker.status.name, nanny=True).values())
        before = client.nthreads().keys()
        os.kill(pid, 9)
        until(lambda: client.nthreads().keys() - before)
        print(client.submit(abs, -3).result())
