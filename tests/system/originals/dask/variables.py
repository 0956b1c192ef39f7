"""A task reads a variable that the program has set."""

import os

from clusters import cluster_of
from distributed import Client

if __name__ == "__main__":
    os.environ["SCALE"] = "10"
    with cluster_of(1) as cluster, Client(cluster) as client:
        print(client.submit(os.getenv, "SCALE").result())
