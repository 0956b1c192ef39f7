"""Replays the dispatcher's decisions on a saved state, a file of `depalmactl snapshot save`.

Use it to find out afterwards why a task went to a host. Loads and run times, which only the leader knew, can be given;
otherwise they count as unknown.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from depalma.master.backup.saved_file import open_saved
from depalma.master.backup.snapshot_inspection import load
from depalma.master.scheduler.dispatcher import Assignment, HostOffer, plan
from depalma.master.state.cluster_state import ClusterState

#: Most tasks of a round, as for a leader.
LIMIT = 2_000


def replay(
    path: Path,
    now: float,
    *,
    hosts: Mapping[str, HostOffer] | None = None,
    mean_s: Mapping[int, float] | None = None,
    limit: int = LIMIT,
) -> list[Assignment]:
    """Returns the next round of assignments for a saved state, each with its reason. It is the same each time.

    `hosts`: the connected hosts, by default all. Errors: Damaged, OSError.
    """
    manifest, files = open_saved(path)
    state = load(path, files[manifest.snapshot].offset).machine.state
    return plan(state, all_connected(state) if hosts is None else hosts, mean_s or {}, now, state.term, limit)


def all_connected(state: ClusterState) -> dict[str, HostOffer]:
    """Returns the capacity of all hosts, as if each were connected and ran no other programs."""
    return {name: HostOffer(host.incarnation, host.slots) for name, host in state.hosts.items() if host.incarnation}
