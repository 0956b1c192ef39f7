"""What a task prints."""

from clusters import cluster_of
from distributed import Client

if __name__ == "__main__":
    with cluster_of(1, echo=True) as cluster, Client(cluster) as client:
        client.submit(print, "hello from a task", flush=True).result()
