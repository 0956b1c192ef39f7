"""What a sandbox costs: short commands of the shared token, of one user, and of two users at once.

`python benchmarks/sandboxes.py [COMMANDS]` prints commands a second, and the processor time that the agent and all
below it take for one.
"""

from __future__ import annotations

import statistics
import sys
import time
from contextlib import ExitStack

import psutil  # bin/quickstart makes a .venv with it

from depalma import Client, LocalCluster

ROUNDS = 3


def cpu_s(agent: psutil.Process) -> float:
    return sum(sum(process.cpu_times()[:4]) for process in (agent, *agent.children(recursive=True)))


def measure(agent: psutil.Process, clients: list[Client], count: int) -> tuple[float, float]:
    """Returns commands a second, and milliseconds of processor time for each."""
    began_s, used_s = time.monotonic(), cpu_s(agent)
    for job in [client.command(["true"], array=count // len(clients)) for client in clients]:
        job.wait()
    return count / (time.monotonic() - began_s), 1000 * (cpu_s(agent) - used_s) / count


def main(count: int) -> None:
    with LocalCluster(masters=1, agents=1, slots=2, settings={"lease_s": 30}) as cluster, ExitStack() as stack:
        shared = stack.enter_context(cluster.client())
        tokens = [shared.add_user(name).token for name in ("ann", "bob")]
        users = [stack.enter_context(Client(cluster.masters, token=token, ca=cluster.ca)) for token in tokens]
        (agent,) = [psutil.Process(one.pid) for one in cluster.processes if one.role == "agent"]
        cases = {"shared token": [shared], "one user": users[:1], "two users": users}
        measure(agent, [shared, *users], 30)
        rounds = [[measure(agent, clients, count) for clients in cases.values()] for _ in range(ROUNDS)]
        for name, *found in zip(cases, *rounds, strict=True):
            rate, cost_ms = map(statistics.median, zip(*found, strict=True))
            print(f"{name:14}{rate:6.0f} commands/s  {cost_ms:5.2f} ms of CPU each")


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 3000)
