"""Dask's manual, "Why did my worker die?": a task that kills its worker is tried again, and then blamed."""

import os
from pathlib import Path

import dask
from clusters import cluster_of, kind_of_error
from distributed import Client


def crash(log, times):
    with open(log, "a") as file:
        file.write("tried\n")
    if len(Path(log).read_text().split()) <= times:
        os._exit(1)
    return "survived"


if __name__ == "__main__":
    dask.config.set({"distributed.scheduler.allowed-failures": 1})
    with cluster_of(1) as cluster, Client(cluster) as client:
        print(client.submit(crash, os.path.abspath("once.txt"), 1).result())
        print(kind_of_error(client.submit(crash, os.path.abspath("always.txt"), 100).result))
        client.submit(divmod, 1, 0).result()
