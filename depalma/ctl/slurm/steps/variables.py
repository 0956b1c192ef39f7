"""The variables that the tasks of a step get. [pure]"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from depalma.ctl.slurm.steps.allocation import Share
from depalma.ctl.slurm.steps.nodes import Node
from depalma.ctl.slurm.steps.request import Request
from depalma.model.attempts.set_variables import RECORD, depalmas_variables, record_of
from depalma.model.submission.slurm_layout import counts_text

_KEPT = "_d_kept_"  # see on_host/job.sh
#: Without a PMIx server, Open MPI 5 makes each task a world of its own, and succeeds. A PMIx plugin that does not
#: exist makes MPI_Init fail instead, with a message that quotes this name.
_NO_PMIX = "srun-has-no-PMIx--start-this-program-with-mpirun"


def inherited(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the environment from which a step starts, given that of srun.

    Slurm's variables that a tool has removed or emptied are restored from the copies that on_host/job.sh keeps. If srun
    runs within another step, that step's PMI variables are dropped. Otherwise, as in Slurm, the step sees the job's
    GPUs whatever the script has chosen.
    """
    kept = {f"SLURM_{name.removeprefix(_KEPT)}": value for name, value in environ.items() if name.startswith(_KEPT)}
    found = {**environ, **{name: value for name, value in kept.items() if value and not environ.get(name)}}
    if found.get("PMIX_SECURITY_MODE") == _NO_PMIX:
        for name in ("PMIX_SECURITY_MODE", "PMI_FD", "PMI_RANK", "PMI_SIZE"):
            found.pop(name, None)
    if found.get("_d_cuda_devices") and "SLURM_STEP_ID" not in found:
        found["CUDA_VISIBLE_DEVICES"] = found["_d_cuda_devices"]
    return found


def exported(request: Request, environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that --export gives the tasks. As in Slurm, `ALL` wins over a value in that option.

    Without `ALL`, the tasks still get PATH, and the variables of Slurm, of Depalma and of the job's image.
    """
    entries = [entry.partition("=") for entry in request.exports]
    named = {name: value if equals else environ[name] for name, equals, value in entries if equals or name in environ}
    if "ALL" in map(str.upper, request.exports):
        return named | dict(environ)
    platforms = json.loads(environ.get("DEPALMA_JOB_IMAGE", "{}")).get("platforms", ())
    names = {"PATH"}.union(*(platform.get("env", ()) for platform in platforms))
    kept = {name: value for name, value in environ.items() if name in names or name.startswith(("DEPALMA_", "SLURM"))}
    return kept | depalmas_variables(environ) | named


def with_record(environ: Mapping[str, str], of_task: Mapping[str, str]) -> dict[str, str]:
    """Adds the variables that srun sets for a task, and their record. That of job.sh has all of Slurm's names."""
    record = record_of({name: value for name, value in of_task.items() if not name.startswith("SLURM")}, {})
    return {**environ, **of_task, f"{RECORD}STEP": f"{environ.get(f'{RECORD}STEP', '')} {record}".strip()}


def of_job(nodes: Sequence[Node], own: int) -> dict[str, str]:
    """Returns the variables that a job with several nodes has on its node number `own`."""
    node = nodes[own]
    names = ",".join(each.name for each in nodes)
    found = dict.fromkeys(("SLURM_NODELIST", "SLURM_JOB_NODELIST", f"{_KEPT}JOB_NODELIST"), names)
    if node.name != node.machine and "PET_RDZV_CONF" not in node.checksums:
        # torchrun goes by the machine's name, and would never find that it is the one to host the rendezvous.
        # All connect to the script's endpoint, so the servers on the other nodes stay unused.
        is_first_on_machine = all(other.address != node.address for other in nodes[:own])
        found["PET_RDZV_CONF"] = "is_host=1" if is_first_on_machine else ""
    return found | {"SLURMD_NODENAME": node.name, "_d_address": node.address}


def of_step(request: Request, step_id: int, shares: Sequence[Share], nodes: Sequence[Node], own: int) -> dict[str, str]:
    """Returns the variables that all tasks of a step share."""
    tasks_per_node = counts_text([len(share.ranks) for share in shares])
    found = {
        **dict.fromkeys(("SLURM_STEP_ID", "SLURM_STEPID"), str(step_id)),
        **dict.fromkeys(("SLURM_NTASKS", "SLURM_NPROCS", "SLURM_STEP_NUM_TASKS"), str(request.tasks)),
        **dict.fromkeys(("SLURM_NNODES", "SLURM_STEP_NUM_NODES"), str(len(shares))),
        "SLURM_STEP_TASKS_PER_NODE": tasks_per_node,
        "SLURM_STEP_NODELIST": ",".join(nodes[share.node].name for share in shares),
        "SLURM_LAUNCH_NODE_IPADDR": nodes[own].address,
        "DEPALMA_STEP": "1",  # the agent finds the steps by it, for signals
    }
    if "preserve-env" in request.options:
        for name in ("SLURM_NTASKS", "SLURM_NPROCS", "SLURM_NNODES"):
            del found[name]
    if "job-name" in request.options:
        found["SLURM_JOB_NAME"] = request.options["job-name"]
    if request.hides_gpus:
        found |= dict.fromkeys(("CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES"), "")
    if len(shares) == len(nodes) > 1:  # mpirun within a step needs it to match SLURM_NODELIST
        found["SLURM_TASKS_PER_NODE"] = tasks_per_node
    if "cpus-per-task" in request.options:
        found["SLURM_CPUS_PER_TASK"] = str(request.cpus_per_task)
    if request.tasks_per_node:
        found["SLURM_NTASKS_PER_NODE"] = str(request.tasks_per_node)
    if request.serves_pmi:
        found |= {"PMI_SIZE": str(request.tasks), "PMIX_SECURITY_MODE": _NO_PMIX}
    return found


def of_node(request: Request, node: Node, position: int, share: Share) -> dict[str, str]:
    """Returns the variables of the tasks on the step's node number `position`."""
    found = {
        "SLURMD_NODENAME": node.name,
        "SLURM_NODEID": str(position),
        "SLURM_GTIDS": ",".join(map(str, share.ranks)),
    }
    if share.gpus:
        found["SLURM_GPUS_ON_NODE"] = str(len(share.gpus))
    if request.options.keys() & {"exact", "exclusive", "cpus-per-task"} and not request.is_for_mpirun:
        found["SLURM_CPUS_ON_NODE"] = str(len(share.ranks) * request.cpus_per_task)
    return found


def of_gpus(positions: Sequence[int], environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that limit a task to these positions among the GPUs that the job has on its host."""
    if not positions:
        return {}

    def picked(listed: str) -> str:
        """Returns those entries of a comma-separated list of the job's GPUs that are at the task's `positions`."""
        return ",".join(entry for position, entry in enumerate(listed.split(",")) if position in positions)

    found = {"SLURM_STEP_GPUS": picked(environ["DEPALMA_GPUS"])}
    found["CUDA_VISIBLE_DEVICES"] = devices = picked(environ.get("_d_cuda_devices") or environ["DEPALMA_GPUS"])
    if environ.get("_d_rocm_devices"):
        found["HIP_VISIBLE_DEVICES"] = found["GPU_DEVICE_ORDINAL"] = devices
        found["OMP_DEFAULT_DEVICE"] = devices.partition(",")[0]
    return found
