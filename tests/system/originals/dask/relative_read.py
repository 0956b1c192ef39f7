"""A task looks for a file that the program has written to a relative path."""

import os
from pathlib import Path

from clusters import cluster_of
from distributed import Client

if __name__ == "__main__":
    Path("given.csv").write_text("1\n")
    with cluster_of(1) as cluster, Client(cluster) as client:
        print(client.submit(os.path.exists, "given.csv").result())
