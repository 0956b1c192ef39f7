"""Dask's manual, "Adaptive deployments": by cores, by memory, down to nothing and up again."""

import dask
from clusters import cluster_of, until
from distributed import Client

if __name__ == "__main__":
    with cluster_of(0) as cluster, Client(cluster) as client:
        cluster.scale(cores=2)
        client.wait_for_workers(2)
        cluster.scale(memory="1GiB")
        until(lambda: len(client.nthreads()) == 1)
        print(len(cluster.plan), list(client.nthreads().values()))

        cluster.adapt(minimum=0, maximum=1, interval="100ms")
        until(lambda: not client.nthreads())
        print(dask.delayed(sum)([dask.delayed(pow)(n, 2) for n in range(4)]).compute())
