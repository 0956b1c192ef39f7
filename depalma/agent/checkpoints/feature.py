"""Tells tasks where their checkpoint directory is."""

from __future__ import annotations

import sysconfig

from depalma.agent.launch.feature import Feature
from depalma.agent.launch.plan import LaunchPlan
from depalma.agent.launch.variables import Source
from depalma.model.attempts.in_task import CHECKPOINT_VARIABLE

_AGENT_PROGRAMS = sysconfig.get_path("scripts")


class CheckpointFeature(Feature):
    """The directory itself comes with the staged files of the attempt."""

    def add_to(self, plan: LaunchPlan) -> None:
        if not plan.spec.checkpoint:
            return
        plan.variables.set(Source.TASK, {CHECKPOINT_VARIABLE: f"{plan.scratch}/{plan.spec.checkpoint}"})
        if not plan.has_own_root:  # The task needs `depalmactl checkpoint`, but the host's programs come first.
            plan.variables.append(Source.TASK, "PATH", _AGENT_PROGRAMS)
