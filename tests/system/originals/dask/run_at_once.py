"""Dask's manual, `Client.run`: it reaches the workers that are there at that moment."""

import os
import sys

from clusters import cluster_of
from distributed import Client

if __name__ == "__main__":
    # Dask's own cluster returns when its worker is up, while this one is held back until `run` has missed it.
    held = f"import os, time\nwhile not os.path.exists({os.path.abspath('never')!r}): time.sleep(0.1)"
    with cluster_of(1, preload=[held] if sys.argv[1] == "depalma" else []) as cluster, Client(cluster) as client:
        print(len(client.run(os.getpid)))
