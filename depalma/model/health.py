"""What can be wrong with a host whose agent runs. [pure]

Such a host is `suspect`, like a silent one, and the state keeps its problem.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

_MAX_TEXT = 300
#: The check of a silent host whose new agent is not admitted yet.
AGENT_WAITS = "agent"
#: The check of a drained host that is lost or down while data is out of reach.
DATA_LEFT = "data"
#: The check of a drained host with a checkpoint that is held after a restore.
HELD_LEFT = "held"


class HostProblem(Struct, frozen=True, gc=False):
    """One thing that is wrong with a host. Everybody may read it, so it quotes nothing of a task."""

    #: disk, python, mount, gpu, groups, clock, script, tasks, job, agent, data or held
    check: Annotated[str, Meta(pattern="^[a-z]{1,20}$")]
    text: str
    quarantine_s: int = 0  #: of the check `tasks`: after so long the host is tried again

    @property
    def reason(self) -> str:
        """The `reason` of a host that gets no work because of this problem."""
        return f"unhealthy ({self.check}): {self.text[:_MAX_TEXT]}"


class HealthReport(Struct, frozen=True, array_like=True, gc=False):
    """What an agent knows of its host's health."""

    at: float  #: its wall clock
    problems: tuple[HostProblem, ...] = ()
    hanging: tuple[tuple[int, int, int], ...] = ()  #: attempts that have waited for a file system since their start
