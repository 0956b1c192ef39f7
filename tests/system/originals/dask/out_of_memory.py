"""Dask's manual, "Worker memory management", and dask/distributed#2694: the nanny ends a worker at its limit."""

import threading

import dask
from clusters import cluster_of, kind_of_error
from distributed import Client


def hoard():
    held = b"x" * 450_000_000
    threading.Event().wait()
    return len(held)


if __name__ == "__main__":
    dask.config.set({"distributed.scheduler.allowed-failures": 0})
    with cluster_of(1, memory_limit="400MB") as cluster, Client(cluster) as client:
        print(kind_of_error(client.submit(hoard).result))
        print(client.submit(abs, -3).result())
