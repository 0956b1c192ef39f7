"""Dask's manual, `distributed.worker.daemon`: whether a task may use `multiprocessing`."""

import multiprocessing

from clusters import cluster_of
from distributed import Client

if __name__ == "__main__":
    with cluster_of(1) as cluster, Client(cluster) as client:
        print(client.submit(lambda: multiprocessing.current_process().daemon).result())
