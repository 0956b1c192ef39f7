#!/usr/bin/env python3
"""Everyday Python on Depalma (three masters, two slots) beside its peers (two processes), in turns.

    benchmarks/python_peers.py
    benchmarks/python_peers.py --only grid_search --rounds 5

Makes `.venv-peers` with the peers. Prints two JSON lines a measure: for each system the seconds of the first round, in
which workers still import, and the median of the others. Each round has new data.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import Executor, ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from statistics import median
from typing import Any

from rows import print_row

ROOT = Path(__file__).resolve().parents[1]
VENV = ROOT / ".venv-peers"
SLOTS = 2
BACKENDS = ("depalma", "loky", "dask")
WORK = {
    "grid_search": "scikit-learn's `GridSearchCV`: 30 fits on a matrix of 32 MB",
    "short_grid_search": "`GridSearchCV` with fits a quarter as long",
    "shuffles": "Dask's data frames by an executor: three shuffles of 1,000 rows in 4 partitions",
    "large_shuffles": "the same with 100,000 rows in 8 partitions",
    "closure": "100 calls of a function that refers to 10 MB",
    "submissions": "2,000 × `client.submit`, until all are acknowledged",
    "no_ops": "20,000 no-op functions by an executor's `map`",
    "first_result": "a new process, until it has a result from a module of its own",
}


def timed(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return time.perf_counter() - started


def grid_search(backend: str, *, short: bool) -> float:
    """30 fits on a matrix of 32 MB, of some 0.2 s each; `short` ones take a quarter of that."""
    import joblib
    import numpy
    from sklearn.linear_model import Ridge, SGDRegressor
    from sklearn.model_selection import GridSearchCV

    matrix = numpy.random.default_rng().normal(size=(20_000, 200))
    model = Ridge() if short else SGDRegressor(max_iter=15, tol=None)
    search = GridSearchCV(model, {"alpha": [0.1**n for n in range(6)]}, cv=5, n_jobs=SLOTS)
    with joblib.parallel_config(backend=backend):
        return timed(lambda: search.fit(matrix, matrix.sum(axis=1)))


def shuffles(scheduler: object, method: str, rows: int, parts: int) -> float:
    """A merge, a count of values and a new index, each of which shuffles all rows."""
    import dask.dataframe
    import numpy

    keys = rows // 10
    columns = {"key": numpy.random.default_rng().integers(keys, size=rows), "value": numpy.arange(rows)}
    frame = dask.dataframe.from_dict(columns, npartitions=parts)
    names = dask.dataframe.from_dict({"key": range(keys), "name": range(keys)}, npartitions=parts)

    def work() -> None:
        assert len(frame.merge(names, on="key", broadcast=False).compute()) == rows
        assert frame.key.value_counts(split_out=parts).compute().sum() == rows
        assert len(frame.set_index("key").compute()) == rows

    with dask.config.set({"scheduler": scheduler, "dataframe.shuffle.method": method}):
        return timed(work)


def closure(executor: Executor) -> float:
    """100 calls of a function that closes over 10 MB, and is not the executor's first."""
    table = os.urandom(10_000_000)

    def look_up(place: int) -> int:
        return table[place]

    executor.submit(abs, 0).result()
    return timed(lambda: list(executor.map(look_up, range(100))))


def no_ops(executor: Executor) -> float:
    return timed(lambda: list(executor.map(abs, range(20_000))))


def submissions(client: Any) -> float:
    """2,000 calls of `submit`, until all are acknowledged."""
    started = time.perf_counter()
    futures = [client.submit(abs, n) for n in range(2000)]
    client.flush()
    seconds = time.perf_counter() - started
    assert [future.result() for future in futures] == list(range(2000))
    return seconds


def first_result(program: str, environment: dict[str, str]) -> float:
    """A whole process that has a function of a new module called."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "helpers.py").write_text(f"def where():\n    return {directory!r}\n")
        Path(directory, "main.py").write_text(f"from helpers import where\n{program}.submit(where).result()\n")
        return timed(lambda: subprocess.run([sys.executable, "main.py"], cwd=directory, env=environment, check=True))


def disk_bytes(directory: Path) -> int:
    return int(subprocess.run(["du", "-sB1", directory], capture_output=True, check=False).stdout.split()[0])


def measure(only: list[str], rounds: int) -> None:
    import distributed
    from joblib.externals import loky

    from depalma import LocalCluster

    with (
        LocalCluster(masters=3, agents=1, slots=SLOTS) as cluster,
        cluster.client() as client,
        client.executor() as executor,
        distributed.Client(n_workers=SLOTS, threads_per_worker=1, dashboard_address=None, host="127.0.0.1") as own,
        loky.ProcessPoolExecutor(SLOTS) as loky_pool,
        ProcessPoolExecutor(SLOTS, get_context("spawn")) as pool,
    ):
        env = {**os.environ, "DEPALMA_MASTERS": ",".join(cluster.masters), "DEPALMA_TOKEN_FILE": cluster.token_file}
        shufflers = {"depalma": (executor, "tasks"), "Dask's cluster": (own, "p2p")}  # each with its default method
        measures: dict[str, dict[str, Callable[[], float]]] = {
            "grid_search": {name: partial(grid_search, name, short=False) for name in BACKENDS},
            "short_grid_search": {name: partial(grid_search, name, short=True) for name in BACKENDS},
            "shuffles": {name: partial(shuffles, *how, 1000, 4) for name, how in shufflers.items()},
            "large_shuffles": {name: partial(shuffles, *how, 100_000, 8) for name, how in shufflers.items()},
            "closure": {"depalma": partial(closure, executor), "loky": partial(closure, loky_pool)},
            "submissions": {"depalma": partial(submissions, client)},
            "no_ops": {"depalma": partial(no_ops, executor), "ProcessPoolExecutor": partial(no_ops, pool)},
            "first_result": {
                "depalma": partial(first_result, "import depalma\nc = depalma.Client()\nc", env),
                "loky": partial(first_result, "from joblib.externals import loky\nloky.get_reusable_executor(2)", env),
            },
        }
        for name in only or measures:
            before = disk_bytes(cluster.directory)
            first = {}
            for system, run in measures[name].items():
                first[system] = round(run(), 3)
                time.sleep(3)  # what a system imports ahead afterwards must not slow the next one
            disk_mb = round((disk_bytes(cluster.directory) - before) / 1e6, 1)
            later = [{system: run() for system, run in measures[name].items()} for _ in range(rounds)]
            medians = {system: round(median(each[system] for each in later), 3) for system in first}
            print(json.dumps({"measure": name, "first_s": first, "disk_mb": disk_mb}), flush=True)
            ours = medians.pop("depalma")
            print_row(WORK[name], "s", ours, medians)


def enter_environment() -> None:
    """Starts this program again in the environment of the peers, unless it runs there.

    It then has a network of its own with only the loopback device, so that no peer can reach another machine.
    """
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed package is compiled
    if Path(sys.prefix).resolve() != VENV.resolve():
        make = '. "$0"; ensure_venv "$1" peers "$2"'
        subprocess.run(["bash", "-euc", make, ROOT / "bin" / "environment.sh", VENV, sys.executable], check=True)
        os.execv(VENV / "bin" / "python", [str(VENV / "bin" / "python"), *sys.argv])
    if not os.environ.get("DEPALMA_PEERS_ISOLATED"):
        os.environ["DEPALMA_PEERS_ISOLATED"] = "1"
        unshare = ["unshare", "--net", *(["--map-root-user"] if os.getuid() else [])]
        os.execvp(unshare[0], [*unshare, "sh", "-c", 'ip link set lo up && exec "$@"', "sh", sys.executable, *sys.argv])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", default=[], metavar="MEASURE")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    enter_environment()
    measure(options.only, options.rounds)


if __name__ == "__main__":
    main()
