"""How many slots the cluster has, for `top` and the web UI alike. [pure]"""

from __future__ import annotations

from math import ceil

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.queue.eligibility import takes_new_jobs


def slots_and_use(state: ClusterState) -> tuple[int, float]:
    """Returns the slots that are in use or that a new job could get, and how many are in use.

    So a host that takes no new job counts only with what still runs there. Tasks that were sent ahead to a full host
    use no slot.
    """
    slots, used = 0, 0.0
    for host in state.hosts.values():
        in_use = min(host.used, host.slots)
        slots += host.slots if takes_new_jobs(host, state.code_index) else ceil(in_use)
        used += in_use
    return slots, used
