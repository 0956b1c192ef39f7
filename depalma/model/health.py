"""What can be wrong with a host whose agent runs. [pure]

The state has no word of its own for such a host, which earlier releases could not read: it is `suspect`, and its reason
names the check that failed.
"""

from __future__ import annotations

import re
from typing import Annotated

from msgspec import Meta, Struct

_REASON = re.compile(r"unhealthy \((\w+)\): ")
_MAX_TEXT = 300
#: The check of a silent host whose new agent is not admitted yet.
AGENT_WAITS = "agent"
#: The check of a drained host that is lost or down while data is out of reach.
DATA_LEFT = "data"
#: The check of a drained host with a checkpoint that is held after a restore.
HELD_LEFT = "held"


class HostProblem(Struct, frozen=True, gc=False):
    """One thing that is wrong with a host. Everybody may read it, so it quotes nothing of a task."""

    #: disk, python, mount, gpu, clock, script, tasks, job, agent, data or held
    check: Annotated[str, Meta(pattern="^[a-z]{1,20}$")]
    text: str

    @property
    def reason(self) -> str:
        """The `reason` of a host that gets no work because of this problem. `failed_check` parses it."""
        return f"unhealthy ({self.check}): {self.text[:_MAX_TEXT]}"


class HealthReport(Struct, frozen=True, array_like=True, gc=False):
    """What an agent knows of its host's health."""

    at: float  #: its wall clock
    problems: tuple[HostProblem, ...] = ()
    hanging: tuple[tuple[int, int, int], ...] = ()  #: attempts that have waited for a file system since their start


def failed_check(reason: str) -> str:
    """Returns `disk` for a host's reason such as `unhealthy (disk): …`; empty for every other reason."""
    found = _REASON.match(reason)
    return found[1] if found else ""
