"""An order to end an attempt, as the state keeps it, the leader sends it and the agent carries it out. [pure]"""

from typing import NamedTuple


class StopOrder(NamedTuple):
    """Why and how an attempt is to end. Snapshots hold it, so fields are only added, at the end, with a default."""

    #: What the agent is to report: a final state, `moved` to run it again, or `returned` if it has not started.
    outcome: str
    reason: str
    warn: bool = False  #: what it saves is of use, so it gets its warning first if it wants one
