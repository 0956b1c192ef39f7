"""dask/distributed#6437: a worker that dies in its teardown does not keep the cluster from closing."""

from clusters import cluster_of
from distributed import Client

PRELOAD = "import os\ndef dask_teardown(worker): os._exit(1)"

if __name__ == "__main__":
    with cluster_of(1, preload=[PRELOAD]) as cluster, Client(cluster) as client:
        print(client.submit(abs, -3).result())
    print(cluster.status.name)
