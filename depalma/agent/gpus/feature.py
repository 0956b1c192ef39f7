"""Shows each task the GPUs that it holds."""

from __future__ import annotations

import os

from depalma.agent.core.events import LocalAttempt
from depalma.agent.gpus.variables import ROCR, gpu_variables
from depalma.agent.launch.feature import Feature
from depalma.agent.launch.plan import LaunchPlan
from depalma.agent.launch.variables import Source
from depalma.model.jobs import may_get_gpus


class GpuFeature(Feature):
    """The leader chooses the cards for each attempt."""

    def add_to(self, plan: LaunchPlan) -> None:
        if may_get_gpus(plan.spec):
            plan.variables.withhold(ROCR)  # It would change which cards the indices mean.
        plan.attempt_variables.append((Source.TASK, _variables))


def _variables(attempt: LocalAttempt) -> dict[str, str]:
    return gpu_variables(attempt.argument, attempt.job.spec, os.environ) if attempt.argument.gpus else {}
