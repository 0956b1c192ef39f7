"""Dask's manual, "Configuration": files, variables and `set` reach the scheduler and the workers."""

import os
import sys
from pathlib import Path

from clusters import cluster_of

if __name__ == "__main__":
    Path("settings.yaml").write_text("{mine: {from-file: 1}, distributed: {scheduler: {idle_timeout: 3h}}}")
    os.environ |= {"DASK_CONFIG": os.path.abspath("settings.yaml"), "DASK_MINE__FROM_VARIABLE": "2"}
    # Dask's defaults spell these names with hyphens.
    os.environ["DASK_DISTRIBUTED__SCHEDULER__WORKER_TTL"] = "2h"
    os.environ["DASK_DISTRIBUTED__WORKER__MEMORY__MAX_SPILL"] = "1GB"
    os.environ["DASK_DISTRIBUTED__SCHEDULER__ACTIVE_MEMORY_MANAGER__INTERVAL"] = "9s"
    assert "dask" not in sys.modules
    import dask
    from distributed import Client

    dask.config.set({"array.chunk-size": "1MiB", "distributed.scheduler.allowed-failures": 0})
    dask.config.set({"distributed.worker.resources.GPU": 2, "distributed.worker.memory.target": False})
    dask.config.set({"distributed.nanny.environ.COLOUR": "red", "temporary-directory": os.path.abspath("spill")})
    dask.config.set({"mine.odd": {"a.b": (1, Path("x")), "empty": {}, "a_b": 1, "a-b": 2}})
    with cluster_of(1) as cluster, Client(cluster) as client:
        for key in ("array.chunk-size", "mine.from-file", "mine.from-variable", "mine.odd"):
            print(key, client.submit(dask.config.get, key, None).result())
        print(client.run_on_scheduler(lambda dask_scheduler: dask_scheduler.allowed_failures))
        for key in ("idle-timeout", "worker-ttl", "active-memory-manager.interval", "active-memory-manager.measure"):
            print(key, client.run_on_scheduler(dask.config.get, f"distributed.scheduler.{key}"))
        print(*client.run(lambda dask_worker: dask_worker.memory_manager.max_spill).values())
        print(*client.run(lambda dask_worker: dask_worker.state.total_resources).values())
        print(*client.run(lambda dask_worker: dask_worker.memory_manager.memory_target_fraction).values())
        print(*client.run(lambda dask_worker: "/spill/" in dask_worker.local_directory).values())
        print(client.submit(os.getenv, "COLOUR").result())

        dask.config.set({"array.chunk-size": "2MiB"})  # holds for the workers that start from now on
        cluster.scale(2)
        client.wait_for_workers(2)
        print(sorted(client.run(dask.config.get, "array.chunk-size").values()))
        print(list(client.run(hash, "the same in all workers").values()))
        print(list(client.run(os.getenv, "MALLOC_TRIM_THRESHOLD_").values()))
