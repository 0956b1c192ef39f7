"""The scenarios, registered under their ids in chaos/README.md."""

from chaos.scenarios import (
    agents,
    codesync,
    crash,
    crowd,
    disk,
    hostile,
    lab,
    long_work,
    mixed,
    network,
    network_conditions,
    poison,
    recovery,
    simulated,
    stream,
    upgrade,
)
from chaos.scenarios.registry import SCENARIOS, Scenario

__all__ = [
    "SCENARIOS",
    "Scenario",
    "agents",
    "codesync",
    "crash",
    "crowd",
    "disk",
    "hostile",
    "lab",
    "long_work",
    "mixed",
    "network",
    "network_conditions",
    "poison",
    "recovery",
    "simulated",
    "stream",
    "upgrade",
]
