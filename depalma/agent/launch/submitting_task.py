"""Sorts out the variables of a job that a task has submitted with all of its own, as with `env=os.environ`.

Most facts about that task are overruled by those about the new one. But nothing overrules the number of a port, for
example, if the new job has no port of that name.
"""

from __future__ import annotations

from collections.abc import Mapping

from depalma.model.hub import JOB_REPOSITORIES
from depalma.model.in_task import CHECKPOINT_VARIABLE
from depalma.model.jobs import JOB_SLOT, JobSpec
from depalma.model.path_claims import HUB_CACHE

#: The facts that only some tasks have.
_FACTS = (CHECKPOINT_VARIABLE, JOB_REPOSITORIES, JOB_SLOT, "DEPALMA_ALTERNATIVE")
_FACT_PREFIXES = ("DEPALMA_PORT_", "DEPALMA_GPU", "DEPALMA_GANG_")
#: These are only defaults, so the submitter's would win, and all members of the new job would have one rank.
_TORCH_RANKS = (
    "RANK", "NODE_RANK", "LOCAL_RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT",
    "PET_NODE_RANK", "PET_NNODES", "PET_NPROC_PER_NODE", "PET_MASTER_ADDR", "PET_MASTER_PORT", "PET_LOCAL_ADDR",
)  # fmt: skip


def own_variables(spec: JobSpec) -> Mapping[str, str]:
    """Returns the variables of a job without those that Depalma had set for the task that has submitted it."""
    env = spec.env
    if "DEPALMA_SCRATCH" not in env:  # Whoever passes on single variables means them.
        return env
    stale = {name for name in env if name in _FACTS or name.startswith(_FACT_PREFIXES)}
    if env.get("PWD", "").startswith(env["DEPALMA_SCRATCH"]):
        stale.add("PWD")
    if env.get("HF_HUB_CACHE") == (hub_cache := f"{env['DEPALMA_SCRATCH']}/{HUB_CACHE}"):
        stale.update(name for name in env if env[name] == hub_cache)
        if env.get("HF_HUB_OFFLINE") == "1":
            stale.add("HF_HUB_OFFLINE")
    if spec.hosts and (interface := env.get("DEPALMA_GANG_INTERFACE")) is not None:
        stale.update(_TORCH_RANKS)
        stale.update(name for name in env if name.endswith("_SOCKET_IFNAME") and env[name].lstrip("=") == interface)
    return {name: value for name, value in env.items() if name not in stale}
