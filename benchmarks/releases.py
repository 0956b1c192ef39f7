#!/usr/bin/env python3
"""Today's Depalma beside a released one, in turns, so that what disturbs the machine disturbs both alike.

    benchmarks/releases.py 0.3
    benchmarks/releases.py 0.3 --rounds 40 --only functions,failover
    benchmarks/releases.py 0.5 --only functions,one_call --image python:3.14-slim

Each side has a cluster of its own source: three masters, two agents with a slot each. After a round that warms them,
they take turns of a second or less, first one ahead and then the other. Prints one JSON line a figure: both medians,
and `ratio`, the median of the rounds' ratios, with its quartiles: above 1, today is better.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from statistics import median, quantiles
from typing import Any

import psutil

ROOT = Path(__file__).resolve().parents[1]


def unpack(release: str, directory: Path) -> None:
    """Puts the package of a release, given by number or commit, into a directory."""
    commit = json.loads((ROOT / "tests/compat/releases.json").read_text()).get(release, release)
    archive = subprocess.run(["git", "-C", ROOT, "archive", commit, "depalma"], stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)


def milliseconds(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return 1000 * (time.perf_counter() - started)


def nothing(_: int) -> None:
    """The task that costs nothing."""


def functions(cluster: Any, client: Any) -> float:
    return 4000 * 1000 / milliseconds(lambda: list(client.map(nothing, range(4000)).results()))


def save(number: int) -> None:
    Path("ckpt/state").write_text(str(number))


def checkpoints(cluster: Any, client: Any) -> float:
    return 50 * 1000 / milliseconds(lambda: list(client.map(save, range(50), checkpoint="ckpt").results()))


def executor(cluster: Any, client: Any) -> float:
    with client.executor() as pool:
        return 3000 * 1000 / milliseconds(lambda: list(pool.map(nothing, range(3000))))


def submits(cluster: Any, client: Any) -> float:
    def work() -> None:
        for future in [client.submit(nothing, number) for number in range(1000)]:
            future.result()

    return 1000 * 1000 / milliseconds(work)


def commands(cluster: Any, client: Any) -> float:
    return 400 * 1000 / milliseconds(lambda: client.command(["/bin/true"], array=400).wait())


def one_call(cluster: Any, client: Any) -> float:
    return median(milliseconds(lambda: client.submit(nothing, 0).result()) for _ in range(20))


def new_client(cluster: Any, client: Any) -> float:
    def work() -> None:
        with cluster.client() as own:
            own.submit(nothing, 0).result()

    return median(milliseconds(work) for _ in range(5))


def ctl(words: str, cluster: Any, client: Any) -> float:
    env = {**os.environ, "DEPALMA_MASTERS": ",".join(cluster.masters), "DEPALMA_TOKEN_FILE": cluster.token_file}
    argv = [sys.executable, "-m", "depalma.ctl", *words.split()]
    return milliseconds(lambda: subprocess.run(argv, env=env, stdout=subprocess.DEVNULL, check=True))


def memory(cluster: Any, client: Any) -> float:
    """What masters and agents have resident, together."""
    pages = sum(int(Path(f"/proc/{process.pid}/statm").read_text().split()[1]) for process in cluster.processes)
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20


def processor_ms(pids: list[int], work: Callable[[], object]) -> float:
    """Returns the processor time that the threads of these processes use during some work."""

    def used_ns() -> dict[Path, int]:
        found = {}
        for file in (file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat")):
            with suppress(OSError):  # the thread has ended
                found[file] = int(file.read_text().split()[0])
        return found

    before = used_ns()
    work()
    return sum(used - before.get(thread, 0) for thread, used in used_ns().items()) / 1e6


def cost(figure: Callable[[Any, Any], float], cluster: Any, client: Any) -> float:
    """The processor time of client, masters, agents and workers in one round. It varies less than the clock."""
    daemons = [psutil.Process(process.pid) for process in cluster.processes]
    pids = [each.pid for daemon in daemons for each in (daemon, *daemon.children(recursive=True))]
    return processor_ms([os.getpid(), *pids], partial(figure, cluster, client))


def idle(cluster: Any, client: Any) -> float:
    """The processor time that masters and agents use together in a second without work."""
    return processor_ms([process.pid for process in cluster.processes], partial(time.sleep, 1.0))


def failover(cluster: Any, client: Any) -> float:
    """From SIGKILL of the leader to the result of the next call."""
    from run import wait_until_equal

    client.submit(nothing, 0).result()
    leader = cluster.leader()
    os.kill(next(process.pid for process in cluster.processes if process.id == leader), signal.SIGKILL)
    taken = milliseconds(lambda: client.submit(nothing, 0).result())
    cluster.kill(leader)
    cluster.restart(leader)
    wait_until_equal(client)
    return taken


FIGURES: dict[str, tuple[Callable[[Any, Any], float], str]] = {
    "functions": (functions, "tasks/s"),
    "checkpoints": (checkpoints, "tasks/s"),
    "executor": (executor, "tasks/s"),
    "submits": (submits, "tasks/s"),
    "commands": (commands, "tasks/s"),
    "one_call": (one_call, "ms"),
    "new_client": (new_client, "ms"),
    "functions_cpu": (partial(cost, functions), "ms"),
    "executor_cpu": (partial(cost, executor), "ms"),
    "submits_cpu": (partial(cost, submits), "ms"),
    "one_call_cpu": (partial(cost, one_call), "ms"),
    "ctl_version": (partial(ctl, "--version"), "ms"),
    "ctl_jobs": (partial(ctl, "jobs -q --limit 20"), "ms"),
    "ctl_run": (partial(ctl, "run -q -- true"), "ms"),
    "memory": (memory, "MiB"),
    "idle": (idle, "ms"),
    "failover": (failover, "ms"),
}


def serve(image: str) -> None:
    """One side: answers each name of a figure with its value."""
    from depalma import LocalCluster

    options = {"image": image} if image else {}  # Releases before 0.5 do not know the argument.
    with LocalCluster(masters=3, agents=2, slots=1) as cluster, cluster.client(**options) as client:
        for line in sys.stdin:
            print(FIGURES[line.strip()][0](cluster, client), flush=True)


def side(source: Path, image: str) -> subprocess.Popen[str]:
    env = {**os.environ, "PYTHONPATH": str(source)}
    env.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed package is compiled
    argv = [sys.executable, str(Path(__file__).resolve()), "--side", image]
    return subprocess.Popen(argv, env=env, cwd=source, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def ask(side: Any, figure: str) -> float:
    print(figure, file=side.stdin, flush=True)
    return float(side.stdout.readline() or sys.exit("error: a side has ended (see above)"))


def compare(figure: str, old: Any, new: Any, rounds: int) -> dict[str, object]:
    orders = [(old, new) if number % 2 else (new, old) for number in range(rounds + 1)]
    taken = [{one: ask(one, figure) for one in order} for order in orders][1:]
    unit = FIGURES[figure][1]
    ratios = [each[new] / each[old] if unit.endswith("/s") else each[old] / each[new] for each in taken]
    low, ratio, high = (round(value, 3) for value in quantiles(ratios))
    release, today = (round(median(each[one] for each in taken), 1) for one in (old, new))
    return {"figure": f"{figure}, {unit}", "release": release, "today": today, "ratio": ratio, "quartiles": [low, high]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", help="a release such as 0.3, or a commit of this checkout's history")
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--only", default=",".join(FIGURES), help="some of: %(default)s")
    parser.add_argument("--image", default="", help="the image of the client's jobs, by name or absolute path")
    options = parser.parse_args()
    if unknown := set(options.only.split(",")) - FIGURES.keys():
        parser.error(f"--only: {min(unknown)!r} given; there are: {', '.join(FIGURES)}")
    with tempfile.TemporaryDirectory(prefix="depalma-release-") as directory:
        unpack(options.release, Path(directory))
        with side(Path(directory), options.image) as old, side(ROOT, options.image) as new:
            for figure in options.only.split(","):
                print(json.dumps(compare(figure, old, new, max(2, options.rounds))), flush=True)


if __name__ == "__main__":
    serve(sys.argv[2]) if sys.argv[1:2] == ["--side"] else main()
