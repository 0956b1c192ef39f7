"""Gives tasks their version of the code log."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from pathlib import Path

from depalma.agent.core.needs import CodeNeed
from depalma.agent.launch.feature import Feature, Preparer
from depalma.agent.launch.plan import LaunchPlan
from depalma.agent.launch.variables import Source
from depalma.model.software.environments import python_of


class CodeFeature(Feature):
    """`environment_of` returns the virtual environment of a code index, if its tree has requirements."""

    def __init__(self, root: Path, environment_of: Callable[[int], Path | None], build_tree: Preparer) -> None:
        self._trees = f"{root}/code/trees"
        # Finding the environment reads the whole log. The digest tells equal indices of different logs apart.
        self._environment_of = lru_cache(lambda index, _digest: environment_of(index))
        self.preparers = {CodeNeed: build_tree}

    def add_to(self, plan: LaunchPlan) -> None:
        index, variables = plan.job.code_index, plan.variables
        plan.code_directory = f"{self._trees}/{index}"
        variables.set(Source.TASK, {"DEPALMA_CODE_INDEX": str(index), "DEPALMA_CODE_DIR": plan.code_directory})
        if index == 0:
            return
        variables.prepend(Source.TASK, "PYTHONPATH", plan.code_directory)
        has_own_python = python_of(plan.spec, authenticated=bool(plan.user))
        if not has_own_python and (environment := self._environment_of(index, plan.job.template.tree_digest)):
            plan.interpreter = f"{environment}/bin/python"
            variables.set(Source.TASK, {"VIRTUAL_ENV": str(environment)})
            variables.prepend(Source.ACTIVATION, "PATH", f"{environment}/bin")
