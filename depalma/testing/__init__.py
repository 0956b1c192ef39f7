"""Tools for testing replicated state machines: virtual time, and simulated networks, disks and clusters.

    from depalma.testing import Ledger, ManualClock, SimCluster, SimDisk, SimNetwork

The same seed (with the same PYTHONHASHSEED) repeats a run exactly.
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
