"""Makes the faults of a plan happen."""

from __future__ import annotations

import signal
from collections.abc import Callable
from functools import partial

from chaos.lab.cluster import LabCluster
from chaos.waiting import wait_until
from depalma.deploy.local import processes
from depalma.deploy.local.processes import ProcessIdentity

Repair = list[Callable[[], object]]
_SIGNALS = {"killed": signal.SIGKILL, "restarted": signal.SIGTERM, "frozen": signal.SIGSTOP}


def strike_host(cluster: LabCluster, kind: str, host: str) -> Repair:
    """Begins a fault; returns the steps that end it."""
    network = cluster.network
    repair: Repair = [partial(network.heal, host)]
    match kind:
        case "sleeps" | "sleeps and wakes elsewhere":
            cluster.sleep(host)
            if kind != "sleeps":
                network.move(host)
            repair = [partial(cluster.wake, host)]
        case "loses power":
            network.link(host, up=False)  # or its kernel would close the connections
            cluster.power_off(host)
            repair = [partial(network.link, host, up=True), partial(cluster.start, host)]
        case "roams":
            network.move(host)
            repair = []
        case "unplugged":
            network.link(host, up=False)
            repair = [partial(network.link, host, up=True)]
        case "slow link":
            network.throttle(host, 16_000, queue_s=3.0)
            repair = [partial(network.unthrottle, host)]
        case "deaf":
            network.deafen(host, cluster.masters)
        case "not heard":
            network.silence(host, cluster.masters)
        case "loses packets":
            network.lose(host, 30)
        case _:
            roles, _, verb = kind.rpartition(" ")
            repair = _signal(cluster.processes(host, *roles.split(" and ")), _SIGNALS[verb])
    return repair


def _signal(struck: list[ProcessIdentity], number: int) -> Repair:
    # Stopped first, so that none can act on the death of another.
    for each in (signal.SIGSTOP, number) if number == signal.SIGKILL else (number,):
        for process in struck:
            processes.send(process, each)
    return [partial(processes.send, process, signal.SIGCONT) for process in struck]


def strike_masters(cluster: LabCluster, kind: str) -> Repair:
    """Begins a fault; returns the steps that end it. Errors: TooLate, if there is no leader."""
    leader = cluster.leader(within_s=120.0)
    whom, _, verb = kind.rpartition(" ")
    if verb == "unplugged":
        cluster.network.link(leader, up=False)
        return [partial(cluster.network.link, leader, up=True)]
    follower = next(name for name in cluster.masters if name != leader)
    struck = {"leader": [leader], "follower": [follower], "all masters": cluster.masters}[whom]
    cluster.signal(_SIGNALS[verb], *struck)
    if verb == "frozen":
        return [partial(cluster.signal, signal.SIGCONT, leader)]
    return [
        lambda: wait_until(lambda: not any(map(cluster.running, struck)), within_s=120, what=f"{struck} have ended"),
        partial(cluster.start, *struck),
    ]
