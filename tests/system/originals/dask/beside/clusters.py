"""The only place in which the programs differ: their first argument says which cluster they get."""

import sys
import time


def cluster_of(n_workers, *, asynchronous=False, echo=None, **worker_options):
    """Returns a cluster whose workers have one thread and 1 GiB each."""
    if sys.argv[1] == "depalma":
        from depalma.integrations.dask import DepalmaCluster

        options = {"memory_limit": "1GiB"} | worker_options
        return DepalmaCluster(n_workers, asynchronous=asynchronous, echo=echo, worker_options=options)
    from distributed import LocalCluster

    on_loopback = {"host": "127.0.0.1", "dashboard_address": "127.0.0.1:0", "worker_dashboard_address": "127.0.0.1:0"}
    options = {"threads_per_worker": 1, "memory_limit": "1GiB"} | on_loopback | worker_options
    return LocalCluster(n_workers=n_workers, asynchronous=asynchronous, **options)


def until(condition):
    """Waits for a condition. The suite limits the time of the whole program."""
    while not condition():
        time.sleep(0.05)


def kind_of_error(function, *arguments, **keywords):
    try:
        return f"no error: {function(*arguments, **keywords)}"
    except Exception as error:
        return type(error).__name__
