"""What an agent tells a task that asks for its cluster (`nesting.AGENT_SOCKET`). [pure]"""

from __future__ import annotations

from msgspec import Struct


class TaskAccess(Struct, frozen=True):
    """How a task reaches the cluster that runs it."""

    masters: tuple[str, ...]
    token: str  #: acts as the user of the task's job until that ends; empty = the leader is too old to give one
    authority: str  #: PEM; empty = plain http
    #: The values of CLUSTER_VARIABLES in the agent's own environment. A task that has the same values has only
    #: inherited them, and has not chosen another cluster.
    inherited: dict[str, str]
