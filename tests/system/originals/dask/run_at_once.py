"""Dask's manual, `Client.run`: it reaches all workers, also right after the cluster was made."""

import os

from clusters import cluster_of
from distributed import Client

if __name__ == "__main__":
    with cluster_of(2) as cluster, Client(cluster) as client:
        print(len(client.run(os.getpid)))
