"""A task writes to a relative path, which on one machine is the caller's directory."""

from pathlib import Path

from clusters import cluster_of
from distributed import Client

if __name__ == "__main__":
    with cluster_of(1) as cluster, Client(cluster) as client:
        print(client.submit(Path("result.txt").write_text, "42").result())
