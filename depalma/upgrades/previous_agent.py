"""Gives an agent of the previous release what it needs to finish its tasks. [pure]"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.model.protocol import Welcome

_ALL_CAPABILITIES_OF_0_6 = 6


def for_any_agent(welcome: Welcome) -> Welcome:
    """Returns a welcome with the two values without which an agent of 0.6 would hold back reports and large blobs.

    It reads them as `takes_problems` and `feature_level`.
    """
    return replace(welcome, retired_1=True, retired_2=_ALL_CAPABILITIES_OF_0_6)
