#!/usr/bin/env python3
"""What placing a task on a GPU costs the dispatcher and the state, from 10 to 1,000 hosts of 8 cards.

    benchmarks/gpu_placement.py        with the .venv of bin/quickstart; about ten seconds

The cards are full while slots are free, and tasks wait. In each round 32 tasks end and others take their places. They
ask for memory, for a model, or for two large cards. Plain tasks that wait for slots are the baseline.
"""

from __future__ import annotations

import random
import statistics
import time

from rows import print_row

import depalma
from depalma.master.scheduler.dispatcher import HostOffer, parts, plan
from depalma.master.state import commands as c
from depalma.master.state.machine import ClusterStateMachine
from depalma.model import HostFacts, JobSpec, Report
from depalma.model.machines.gpus import Card

GIB = 1 << 30
MODELS = [("NVIDIA GeForce RTX 4090", 24), ("NVIDIA RTX A6000", 48), ("NVIDIA A100-SXM4-80GB", 80)]
REQUESTS = [{"gpu_memory_bytes": 20 * GIB}, {"gpu_model": "a100"}, {"gpus": 2, "gpu_memory_bytes": 40 * GIB}]
ROUNDS, ENDING = 100, 32


class Cluster:
    """The pure core of a leader."""

    def __init__(self, hosts: int, slots: int, requests: list[dict]) -> None:
        self.machine, self.offers, self.running, self.now = ClusterStateMachine(), {}, [], 0.0
        facts = HostFacts(slots, slots, 512 * GIB, 0, depalma.__version__, "3.11", "")
        for number in range(hosts):
            name, models = f"h{number}", [MODELS[(number + gpu // 4) % len(MODELS)] for gpu in range(8)]
            cards = tuple(Card(f"GPU-{name}-{gpu}", model, gib * GIB) for gpu, (model, gib) in enumerate(models))
            self.apply(c.AddHost("", name, (), {}, 0, 0, 0, 0.0))
            self.apply(c.HostUp(name, "1", facts, 0.0))
            self.apply(c.NoteCards(name, "1", cards, 0.0))
            self.offers[name] = HostOffer("1", slots)
        for user, request in enumerate(requests):
            spec = JobSpec(kind="command", argv=("true",), count=100_000, user=f"user{user}", **request)
            self.apply(c.SubmitJob("", spec, 0.0))
        while self.place():
            pass

    def apply(self, command: c.AnyLogCommand) -> object:
        outcome = self.machine.apply(c.encode(command), self.machine.state.version + 1)
        self.machine.drain_changes()
        return outcome.value

    def place(self) -> int:
        before = len(self.running)
        self.now += 1
        for command in plan(self.machine.state, self.offers, {}, self.now, 1, 1000):
            assert not self.apply(command).refused
            self.running += [(host, ref) for host, refs in parts(command) for ref in refs]
        return len(self.running) - before

    def microseconds_a_task(self) -> float:
        rng, costs = random.Random(0), []
        for _ in range(ROUNDS):
            ending = [self.running.pop(rng.randrange(len(self.running))) for _ in range(ENDING)]
            began_s = time.process_time()
            for host, ref in ending:
                self.apply(c.FinishTasks(host, "1", (Report(*ref, "succeeded"),), self.now))
            placed = self.place()
            costs.append((time.process_time() - began_s) / placed * 1e6)
        return statistics.median(costs)


def main() -> None:
    others = {f"{hosts} hosts": Cluster(hosts, 64, REQUESTS).microseconds_a_task() for hosts in (10, 100)}
    for hosts in 10, 1000:
        others[f"no GPUs, {hosts:,} hosts"] = Cluster(hosts, 8, [{}] * len(REQUESTS)).microseconds_a_task()
    cost = Cluster(1000, 64, REQUESTS).microseconds_a_task()
    print_row("placing and finishing a task by GPU memory or model, 1,000 hosts of 8 cards", "µs", cost, others)


if __name__ == "__main__":
    main()
