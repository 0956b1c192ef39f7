"""dask/distributed#1879: workers that can never start must not be restarted for ever."""

from clusters import cluster_of
from distributed import Client

if __name__ == "__main__":
    with cluster_of(1, preload=["import a_module_that_is_missing"]) as cluster, Client(cluster) as client:
        client.wait_for_workers(1)
        print("a worker has come")
