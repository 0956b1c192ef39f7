"""Tools for testing replicated state machines: virtual time, and simulated networks, disks and clusters.

    from depalma.testing import Ledger, ManualClock, SimCluster, SimDisk, SimNetwork

The same seed (with the same PYTHONHASHSEED) repeats a run exactly. `bin/simulate` runs the real replicas with many
seeds: `simulation.py` is one run, `fault_injector.py` injects faults, the files `*_load.py` are clients that check
every answer, `sim_hosts.py` simulates agents and their faults, and `bugs.py` and `agent_bugs.py` hold known bugs that
the simulation must find.
"""

from depalma.testing.clock import ManualClock, SkewedClock, Timeline
from depalma.testing.cluster import Answer, SimCluster, Violation
from depalma.testing.disk import PowerCut, SimDisk
from depalma.testing.ledger import Ledger
from depalma.testing.network import SimNetwork, Weather

__all__ = [
    "Answer",
    "Ledger",
    "ManualClock",
    "PowerCut",
    "SimCluster",
    "SimDisk",
    "SimNetwork",
    "SkewedClock",
    "Timeline",
    "Violation",
    "Weather",
]
