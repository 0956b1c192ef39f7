"""Refuses a step that would not do what it does in Slurm. [pure]

The options that are accepted are listed, so a new or unknown one is refused.
"""

from __future__ import annotations

from collections.abc import Mapping

from depalma.ctl.slurm import refused_variables
from depalma.ctl.slurm.options import REFUSED, WITHOUT_EFFECT
from depalma.ctl.slurm.steps.request import Request
from depalma.model.submission.slurm_layout import distribution_of

_HONOURED = frozenset(
    """chdir container-image cpus-per-task distribution error exact exclude exclusive export external-launcher gpus
    gpus-per-node gpus-per-task gres help immediate input job-name jobid kill-on-bad-exit label mpi nodefile nodelist
    nodes ntasks ntasks-per-gpu ntasks-per-node open-mode output overcommit overlap preserve-env pty quiet relative
    tasks-per-node test-only time unbuffered usage version wait whole""".split()  # noqa: SIM905
)
#: The first line concerns only the allocation of a job. Steps share the job's memory, and no process is bound.
WITHOUT_EFFECT_ON_STEPS = WITHOUT_EFFECT.union(
    """account comment licenses mail-type mail-user nice no-requeue partition prefer priority qos requeue use-min-nodes
    wckey mem mem-per-cpu mem-per-gpu cpus-per-gpu accel-bind mem_bind disable-status quit-on-interrupt msg-timeout
    slurmd-debug threads treewidth""".split()  # noqa: SIM905
)
_REMEDIES = {
    **dict.fromkeys(("prolog", "epilog", "task-prolog", "task-epilog"), "run it in the script, or in a wrapper"),
    "multi-prog": "run a wrapper that chooses the program by $SLURM_PROCID",
    "async": "end the line with &",
}


def check(request: Request, environ: Mapping[str, str]) -> None:
    """Errors: ValueError that names the remedy."""
    if request.is_for_mpirun:  # Its user has not written these options.
        return
    for name in sorted(request.options.keys() - _HONOURED - WITHOUT_EFFECT_ON_STEPS):
        remedy = _REMEDIES.get(name, "leave it out, or give it to the whole job by #SBATCH")
        raise ValueError(f"--{name}: {REFUSED.get(name) or f'it is not supported in a step; {remedy}'}")
    refused_variables.check("step", environ)
    distribution_of(request.distribution)
    if ":" in request.argv:
        raise ValueError("a step of several programs, parted by a colon, is not supported; start each with an srun")
    if "pty" in request.options and request.tasks > 1:
        raise ValueError("--pty is supported for one task; add --ntasks=1")
    deciding = {"ntasks", "ntasks-per-node", "tasks-per-node", *(() if "SLURM_NTASKS" in environ else ["nodes"])}
    if deciding.isdisjoint(request.options) and request.tasks != request.usual_tasks:
        raise ValueError(
            f"the job has {request.usual_tasks} tasks, of which {request.tasks} are on the step's nodes; "
            "say with --ntasks how many to start"
        )
