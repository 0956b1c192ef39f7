"""Dask's manual, `restart`, and dask/distributed#6138: workers still come back after a restart."""

import os
import signal

from clusters import cluster_of, kind_of_error, until
from distributed import Client

if __name__ == "__main__":
    with cluster_of(1) as cluster, Client(cluster) as client:
        old = client.submit(os.getpid)
        first = old.result()
        client.restart(timeout=200)
        print(len(client.nthreads()), kind_of_error(old.result))
        second = client.submit(os.getpid, pure=False).result()
        print(first != second)

        before = client.nthreads().keys()
        os.kill(second, signal.SIGTERM)
        until(lambda: client.nthreads().keys() - before)
        print(client.submit(abs, -3).result())
