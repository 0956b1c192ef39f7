"""Leads the libraries of the hub to the attempt's own cache."""

from __future__ import annotations

import msgspec

from depalma.agent.hub.cache import datasets_variables
from depalma.agent.launch.feature import Feature
from depalma.agent.launch.plan import LaunchPlan
from depalma.agent.launch.variables import Source
from depalma.agent.sandboxes.layout import inherited_variables
from depalma.model.data.hub import JOB_REPOSITORIES
from depalma.model.data.path_claims import HUB_CACHE
from depalma.model.jobs import hub_data

#: Libraries prefer these to HF_HUB_CACHE, or know only these. transformers 4 warns of its own, so none is added.
_OTHER_CACHE_VARIABLES = (
    "HUGGINGFACE_HUB_CACHE",
    "TRANSFORMERS_CACHE",
    "PYTORCH_TRANSFORMERS_CACHE",
    "PYTORCH_PRETRAINED_BERT_CACHE",
    "SENTENCE_TRANSFORMERS_HOME",
)


class HubFeature(Feature):
    """The cache itself comes with the staged files of the attempt."""

    def add_to(self, plan: LaunchPlan) -> None:
        if not (plan.spec.data and (repositories := hub_data(plan.spec))):
            return
        cache, pinned = f"{plan.scratch}/{HUB_CACHE}", msgspec.json.encode(repositories).decode()
        plan.variables.set(Source.TASK, {"HF_HUB_CACHE": cache, JOB_REPOSITORIES: pinned})
        inherited = (
            inherited_variables() if plan.inherits_little and not plan.has_own_root else plan.variables.inherited
        )
        given = {**inherited, **plan.variables.resolve(Source.JOB)}
        plan.variables.set(Source.TASK, {name: cache for name in _OTHER_CACHE_VARIABLES if name in given})
        plan.variables.set(Source.TASK, datasets_variables(repositories, given))
        # Online, the library would ask the hub about each file, and would download a newer commit than the pinned one.
        plan.variables.set(Source.DEFAULT, {"HF_HUB_OFFLINE": "1"})
