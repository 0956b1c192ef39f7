"""The masters' addresses for clients and agents: from the state, or from the cluster file before it has them. [pure]"""

from __future__ import annotations

from depalma.common.config import ClusterConfig
from depalma.master.state.cluster_state import ClusterState
from depalma.model import MasterAddress


def known_masters(state: ClusterState, config: ClusterConfig) -> tuple[MasterAddress, ...]:
    """Returns the masters in the order in which they joined."""
    return tuple(state.masters.values()) or addresses(config)


def addresses(config: ClusterConfig) -> tuple[MasterAddress, ...]:
    """Returns the masters of the cluster file."""
    return tuple(MasterAddress(m.id, m.host, m.port, m.raft_port) for m in config.masters)


def urls(state: ClusterState, config: ClusterConfig) -> dict[str, str]:
    """Returns each master's base URL by its id."""
    return {master.id: config.url(master) for master in known_masters(state, config)}
