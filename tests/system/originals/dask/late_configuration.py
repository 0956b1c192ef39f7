"""The scheduler of a `LocalCluster` is in the caller's process, and so sees later settings."""

import dask
from clusters import cluster_of
from distributed import Client

if __name__ == "__main__":
    with cluster_of(0) as cluster, Client(cluster) as client:
        dask.config.set({"distributed.scheduler.worker-saturation": 2.0})
        print(client.run_on_scheduler(dask.config.get, "distributed.scheduler.worker-saturation"))
