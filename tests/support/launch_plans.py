"""Launch plans without an agent."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from depalma.agent.core.events import LocalAttempt, LocalJob
from depalma.agent.launch.basics import Basics
from depalma.agent.launch.feature import Feature
from depalma.agent.launch.plan import LaunchPlan
from depalma.model import JobSpec
from depalma.model.protocols.agents import Assignment, JobTemplate


def plan_of(spec: JobSpec, *features: Feature, user: str = "", slot: str = "0") -> LaunchPlan:
    """Returns the plan of job 7 on an agent whose directory is /agent."""
    plan = LaunchPlan(LocalJob(JobTemplate(7, spec, 0, "", user), (), ""), "/agent", slot, f"{slot}/task")
    for feature in (Basics(Path("/agent"), "h1", "socket"), *features):
        feature.add_to(plan)
    return plan


def attempt_of(plan: LaunchPlan, **fields: Any) -> LocalAttempt:
    return LocalAttempt((7, 0, 1), plan.job, Assignment(7, 0, 1, 1, **fields), 0.0)
