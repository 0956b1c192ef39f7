"""How many slots the cluster has, for `top` and the web UI alike. [pure]"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState


def slots_and_use(state: ClusterState) -> tuple[int, float]:
    """Returns the slots of the hosts that take work, and how many of these are in use.

    Tasks that were sent ahead to a full host use none.
    """
    up = [host for host in state.hosts.values() if host.shown_state == "up"]
    return sum(host.slots for host in up), sum(min(host.used, host.slots) for host in up)
