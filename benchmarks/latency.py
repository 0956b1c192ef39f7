#!/usr/bin/env python3
"""One call at a time: Depalma (three masters with synced disks, two slots) beside Ray (two CPUs), in turns.

    benchmarks/latency.py
    benchmarks/latency.py --release 0.3        # that release too
    benchmarks/latency.py --trace              # each hop of `Client.submit(f).result()`, with its time

Makes `.venv-peers`. Prints one JSON line a system and measure, in ms; `by_ray` divides by Ray's figure. While a system
waits for its turn it runs idle. The masters' directories are in TMPDIR, which should be on a real disk.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from local_ray import local_ray
from python_peers import ROOT, SLOTS, enter_environment, timed
from releases import unpack
from rows import print_row

Measures = dict[str, Callable[[], object]]
CALLS = {"submit": 100, "executor": 100, "direct": 100, "relayed": 100, "run": 3, "run_by_context": 3}  #: of one turn


def nothing() -> None:
    pass


@contextmanager
def on_ray() -> Iterator[Measures]:
    with local_ray(SLOTS) as ray:
        remote = ray.remote(nothing)
        yield {"submit": lambda: ray.get(remote.remote())}


def ctl(env: dict[str, str], *arguments: str) -> None:
    argv = [Path(sys.executable).with_name("depalmactl"), *arguments]
    subprocess.run(argv, env=env, stdin=subprocess.DEVNULL, capture_output=True, check=True)


@contextmanager
def on_depalma() -> Iterator[Measures]:
    from depalma import LocalCluster

    with ExitStack() as stack:
        cluster = stack.enter_context(LocalCluster(3, 1, slots=SLOTS))
        client = stack.enter_context(cluster.client())
        executor = stack.enter_context(client.executor())
        env = {**os.environ, "DEPALMA_MASTERS": ",".join(cluster.masters), "DEPALMA_TOKEN_FILE": cluster.token_file}
        saved = {**os.environ, "XDG_CONFIG_HOME": str(cluster.directory)}
        ctl(saved, "context", "add", "here", ",".join(cluster.masters), "--token-file", cluster.token_file)
        direct, hidden = client.executor(durable=False), stack.enter_context(cluster.client())
        hidden._core.connections.holders_hidden_until_s = math.inf  # as behind a firewall
        relayed = hidden.executor(durable=False)
        yield {
            "direct": lambda: direct.submit(nothing).result(),
            "relayed": lambda: relayed.submit(nothing).result(),
            "submit": lambda: client.submit(nothing).result(),
            "executor": lambda: executor.submit(nothing).result(),
            "run": lambda: ctl(env, "run", "--", "true"),
            "run_by_context": lambda: ctl(saved, "run", "--", "true"),
        }


def take_turns(system: str) -> None:
    """Answers each line of the input with the seconds of one turn's calls."""
    with os.fdopen(os.dup(1), "w") as answers:
        os.dup2(2, 1)
        with on_ray() if system == "ray" else on_depalma() as measures:
            for _ in sys.stdin:
                taken = {name: [timed(call) for _ in range(1 + CALLS[name])][1:] for name, call in measures.items()}
                print(json.dumps(taken), file=answers, flush=True)


@contextmanager
def started(system: str, source: Path, directory: Path) -> Iterator[Callable[[], dict[str, list[float]]]]:
    """Runs a system in a process of its own; yields the function that gives it a turn."""
    argv, env = [sys.executable, __file__, "--side", system], {**os.environ, "PYTHONPATH": str(source)}
    with subprocess.Popen(
        argv, env=env, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as side:

        def turn() -> dict[str, list[float]]:
            assert side.stdout is not None
            print(file=side.stdin, flush=True)
            return dict(json.loads(side.stdout.readline() or sys.exit(f"{system} has ended; see above")))

        turn()  # workers start
        yield turn


def syncs(directory: Path) -> list[float]:
    with (directory / "synced").open("ab", buffering=0) as file:

        def append() -> None:
            file.write(bytes(300))
            os.fdatasync(file)

        return [timed(append) for _ in range(50)]


def figures(seconds: list[float]) -> dict[str, float]:
    ranks = {"median": len(seconds) // 2, "p99": len(seconds) * 99 // 100}
    return {name: round(sorted(seconds)[rank] * 1e3, 2) for name, rank in ranks.items()}


def compare(release: str | None, rounds: int) -> None:
    taken: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="depalma-latency-")))
        sources = {"ray": ROOT, "today": ROOT}
        if release:
            sources[release] = directory / "release"
            sources[release].mkdir()
            unpack(release, sources[release])
        turns = {system: stack.enter_context(started(system, source, directory)) for system, source in sources.items()}
        for _ in range(rounds):
            taken["disk", "fdatasync"] += syncs(directory)
            for system, turn in turns.items():
                time.sleep(0.1)  # what the last one has put off is not this one's
                for measure, seconds in turn().items():
                    taken[system, measure] += seconds
    ray = figures(taken["ray", "submit"])
    for (system, measure), seconds in taken.items():
        line = {"system": system, "measure": measure, **figures(seconds)}
        if system != "ray" and not measure.startswith("run"):
            line["by_ray"] = {name: round(ms / ray[name], 2) for name, ms in figures(seconds).items()}
        print(json.dumps(line))
    one_call, one_run = figures(taken["today", "submit"]), figures(taken["today", "run_by_context"])
    print_row("one call at a time, `client.submit(f).result()`", "ms", one_call["median"], {"Ray": ray["median"]})
    for measure, words in (("direct", ""), ("relayed", ", through the leader")):
        ms = figures(taken["today", measure])["median"]
        print_row(f"one call at a time, `durable=False`{words}", "ms", ms, {"Ray": ray["median"]})
    print_row("`depalmactl run -- true`, with the start of Python", "ms", one_run["median"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", help="also measure a release such as 0.3, or a commit")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--trace", action="store_true")
    parser.add_argument("--side", help=argparse.SUPPRESS)
    options = parser.parse_args()
    enter_environment()
    if options.side:
        take_turns(options.side)
    elif options.trace:
        from latency_trace import print_trace

        print_trace(options.rounds * CALLS["submit"])
    else:
        compare(options.release, options.rounds)


if __name__ == "__main__":
    main()
