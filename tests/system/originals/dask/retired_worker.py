"""Dask's manual, `retire_workers`: the worker hands over its data, and stays away."""

import dask
from clusters import cluster_of, until
from distributed import Client

if __name__ == "__main__":
    with cluster_of(2) as cluster, Client(cluster) as client:
        client.wait_for_workers(2)
        leaving = min(client.nthreads())
        kept = client.scatter("cannot be computed again", workers=[leaving])
        before = set(cluster.workers.values())
        dask.config.set({"distributed.deploy.lost-worker-timeout": "1s"})
        client.retire_workers([leaving])
        until(lambda: any(worker.status.name == "closed" for worker in before) and before - {*cluster.workers.values()})
        print(kept.result(), sum(client.gather(client.map(abs, range(200)))))
        print(len(cluster.workers), len(client.nthreads()))
