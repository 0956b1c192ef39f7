"""Shows each task the GPUs that it holds, and keeps its libraries within its part of a shared one."""

from __future__ import annotations

import os
from functools import partial

from depalma.agent.core.events import LocalAttempt
from depalma.agent.gpus.shares import share_defaults
from depalma.agent.gpus.variables import ROCR, gpu_variables
from depalma.agent.launch.feature import Feature
from depalma.agent.launch.plan import LaunchPlan
from depalma.agent.launch.variables import Source
from depalma.model.jobs import may_get_gpus
from depalma.model.machines.gpu_fractions import WHOLE


class GpuFeature(Feature):
    """The leader chooses the cards for each attempt."""

    def add_to(self, plan: LaunchPlan) -> None:
        if may_get_gpus(plan.spec):
            plan.variables.withhold(ROCR)  # It would change which cards the indices mean.
            plan.attempt_variables.append((Source.DEFAULT, partial(_defaults, plan, plan.version_of("torch"))))
        plan.attempt_variables.append((Source.TASK, _variables))


def _variables(attempt: LocalAttempt) -> dict[str, str]:
    return gpu_variables(attempt.argument, attempt.job.spec, os.environ) if attempt.argument.gpus else {}


def _defaults(plan: LaunchPlan, torch_version: str, attempt: LocalAttempt) -> dict[str, str]:
    given = attempt.argument
    if not given.gpus or (parts := given.held_parts(attempt.job.spec)) == WHOLE:
        return {}
    chosen = {*plan.variables.submitted, *plan.variables.inherited}
    return share_defaults(parts, given.cards[0].memory_bytes if given.cards else 0, torch_version, chosen)
