"""What workers write in a plugin's teardown and at their exit is there when the cluster has closed."""

import atexit
import time
from pathlib import Path

from clusters import cluster_of
from distributed import Client, WorkerPlugin


class Rows(WorkerPlugin):
    def __init__(self):
        self.directory = Path.cwd()

    def setup(self, worker):
        atexit.register((self.directory / f"exit-{worker.name}").touch)

    def teardown(self, worker):
        time.sleep(0.5)  # This stands for the time that a writer takes to flush.
        (self.directory / f"rows-{worker.name}").touch()


if __name__ == "__main__":
    with cluster_of(2) as cluster, Client(cluster) as client:
        client.wait_for_workers(2)
        client.register_plugin(Rows())
    print(sorted(path.name for path in Path.cwd().iterdir()))
