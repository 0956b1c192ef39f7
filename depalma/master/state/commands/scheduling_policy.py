"""Commands that set the order of jobs, and how many tasks run at once. [pure]"""

from __future__ import annotations

from depalma.master.state.commands.base import LogCommand


class SetLimit(LogCommand, frozen=True, tag="order.limit"):
    """At most `limit` tasks of a tag, a user (`*`: each without one) or a group are on hosts at once; None
    removes the limit. What is on hosts stays there."""

    request: str
    kind: str  #: tag, user or group
    name: str
    limit: int | None
    at: float


class SetQuota(LogCommand, frozen=True, tag="order.quota"):
    """The tasks of a tag, a user (`*`: each without one) or a group take at most so much at once of
    `slots`, `gpus`, `memory_bytes` and resources; None removes the quota. What is on hosts stays there."""

    request: str
    kind: str  #: tag, user or group
    name: str
    most: dict[str, float] | None  #: `storage_bytes` among them is enforced by the leader (blobs/admission.py)
    at: float
    #: With a tuple, the quota that holds so far is changed: these limits go, and those that `most` does not name stay.
    #: None, as in the logs of releases before 0.7, replaces it.
    lifted: tuple[str, ...] | None = None


class SetShare(LogCommand, frozen=True, tag="order.share"):
    """Within a priority, users get slots in proportion to their weights (1 unless it is set)."""

    request: str
    user: str
    weight: float
    at: float


class SetSchedulingPolicy(LogCommand, frozen=True, tag="order.set"):
    """How fast usage is forgotten, and after how long a priority that got nothing gets a task (0 = never). None leaves
    as it is."""

    request: str
    at: float
    half_life_s: float | None = None
    age_s: float | None = None
