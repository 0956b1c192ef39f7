"""How long a real master takes to rank archived tasks, and how long other calls wait meanwhile.

    python benchmarks/ranking.py [--tasks 100000]

The tasks are made up, and put into the archive of a stopped master: as one job, as sweeps of 100, and as single jobs.
Prints two JSON lines a measure. `master_cpu_s` is the figure to read on a busy machine.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

from rows import print_row

from depalma import LocalCluster, items
from depalma.consensus import recovery
from depalma.consensus.snapshot_format import Header
from depalma.deploy.local import directory as folder
from depalma.master.backup import master_directories
from depalma.master.backup.spans import Span
from depalma.master.jobarchive import record as records
from depalma.master.jobarchive.arguments import ArgumentReader, results_to_archive
from depalma.master.jobarchive.database import Database
from depalma.master.state.completions import Completions
from depalma.master.state.jobs import Job
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.steps import at_once
from depalma.master.state.task_states import SUCCEEDED
from depalma.model import JobSpec, Payload
from depalma.model.jobs import Columns
from depalma.model.submission.map_rows import argument_of

LINE, COLUMNS = "python train.py --lr {1} --seed {2}", Columns(count=2, in_rows=True)
WORKS = {"show": "`show --sort`", "jobs": "`jobs --sort`", "all_rows": "`client.compare`, all rows with parameters"}


def finished_sweep(job_id: int, tasks: int, rng: random.Random) -> Job:
    """Returns a job whose tasks have two parameters, and have reported three values."""
    at = time.time() - 40 * 86_400
    job = Job(job_id, JobSpec(kind="command", line=LINE, columns=COLUMNS, name="sweep", user="ann", count=tasks), 0, at)
    data = items.pack([argument_of(COLUMNS, (f"{rng.random():.4f}", str(seed))).encode() for seed in range(tasks)])
    job.chunks = [(0, tasks, Payload(inline=data, size_bytes=len(data)))]
    job.done = Completions(0)
    for index in range(tasks):
        values = ("step", 1000.0), ("loss", rng.random()), ("val/acc", rng.random())
        outcome = (1, "h1", 0, None, "", 0, "", "", "", None, 0, None, values, None, (), None)
        job.done.add(index, outcome, at, at + 60 * rng.random(), None)
        job.states[index] = SUCCEEDED
    job.tally[SUCCEEDED] = tasks
    job.end(at + 60)
    return job


def prepare(directory: Path, jobs: int, tasks: int) -> None:
    """Makes the directory of a cluster with these jobs in its archive."""
    config = folder.make(directory, masters=1, agents=0, slots=1, settings={"api_tls": "off"})
    machine, saved = ClusterStateMachine(), directory / "state.snap"
    machine.state.next_job = jobs + 1
    recovery.write_file(saved, Header(1000, 1, machine.state.version), machine.snapshot())
    master_directories.restore(Span.whole(saved), config, ["m1"], force=False)
    asyncio.run(fill_archive(directory / config.masters[0].dir / Database.FILE, jobs, tasks))


async def fill_archive(path: Path, jobs: int, tasks: int) -> None:
    """Writes the records as a master does."""
    rng, rows = random.Random(1), []
    for job_id in range(1, jobs + 1):
        job = finished_sweep(job_id, tasks, rng)
        raw = at_once(records.take(job))
        assert raw is not None
        rows.append(records.pack(raw, await results_to_archive(job, ArgumentReader(None, 0))))
    with closing(Database(path)) as database:
        database.write(rows)


def get(cluster: LocalCluster, path: str) -> Any:
    """Returns the master's answer."""
    headers = {"Authorization": f"Bearer {Path(cluster.token_file).read_text().strip()}"}
    with urllib.request.urlopen(urllib.request.Request(cluster.masters[0] + path, headers=headers)) as answer:
        return json.load(answer)


def master_cpu_s(cluster: LocalCluster) -> float:
    """Returns the processor time of all threads of the master."""
    fields = Path(f"/proc/{cluster.processes[0].pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(cluster: LocalCluster, name: str, jobs: int, total: int, rank: Callable[[], int]) -> None:
    """Ranks once, while another caller lists the newest archived job ten times a second."""
    begin_s, begin_cpu_s, waits_s, waits_cpu_s = time.monotonic(), master_cpu_s(cluster), [0.0], [0.0]
    with ThreadPoolExecutor(1) as pool:
        ranking = pool.submit(lambda: (rank(), time.monotonic()))
        while not ranking.done():
            asked_s, asked_cpu_s = time.monotonic(), master_cpu_s(cluster)
            get(cluster, "/v1/jobs?all=1&limit=1")
            waits_s.append(time.monotonic() - asked_s)
            waits_cpu_s.append(master_cpu_s(cluster) - asked_cpu_s)
            time.sleep(0.1)
    ranked, end_s = ranking.result()
    figures = {
        "seconds": round(end_s - begin_s, 2),
        "master_cpu_s": round(master_cpu_s(cluster) - begin_cpu_s, 2),
        "other_call_ms": round(max(waits_s) * 1e3),
        "other_call_cpu_ms": round(max(waits_cpu_s) * 1e3),
    }
    print(json.dumps({"measure": name, "jobs": jobs, "ranked": ranked, **figures}), flush=True)
    work = f"{WORKS[name]}: {total:,} archived tasks in {'one job' if jobs == 1 else f'{jobs:,} jobs'}"
    print_row(work, "s", end_s - begin_s, note=f"the slowest other call took {max(waits_s):.2f} s")


def measure_shape(jobs: int, tasks: int) -> None:
    """Measures `show --sort` and `jobs --sort` on jobs of so many tasks each."""
    with tempfile.TemporaryDirectory() as directory:
        prepare(Path(directory), jobs, tasks)
        with LocalCluster(masters=1, agents=0, directory=directory) as cluster, cluster.client() as client:
            # A master that has just started looks for gaps in its archive, and then counts it.
            while not get(cluster, "/v1/archive")["jobs"]:
                time.sleep(0.1)
            ranks = {
                "show": lambda: get(cluster, f"/v1/ranking?jobs=1-{jobs}&sort=loss")["total"],
                "jobs": lambda: get(cluster, "/v1/search/jobs?archive=1&sort=loss")["total"],
            }
            if jobs == 1:
                ranks["all_rows"] = lambda: len(client.compare(1, sort="loss"))
            for name, rank in ranks.items():
                measure(cluster, name, jobs, jobs * tasks, rank)


def main() -> None:
    """Measures each shape on a cluster of its own."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=100_000)
    total = parser.parse_args().tasks
    for tasks in (total, 100, 1):
        measure_shape(total // tasks, tasks)


if __name__ == "__main__":
    main()
