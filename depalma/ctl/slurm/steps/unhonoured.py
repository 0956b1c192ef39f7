"""Names what a step does otherwise than Slurm would. [pure]

Options are listed if they need no warning, so a new or unknown one gets a warning by default.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from depalma.ctl.slurm import ignored_variables
from depalma.ctl.slurm.options import INSTEAD, asks_for_no_binding, export_differences
from depalma.ctl.slurm.steps.layout import spread
from depalma.ctl.slurm.steps.request import Request

HONOURED = frozenset(
    """chdir container-image cpus-per-task distribution error exact exclude exclusive export external-launcher gpus
    gpus-per-node gpus-per-task gres help immediate input job-name jobid kill-on-bad-exit label mpi nodefile nodelist
    nodes ntasks ntasks-per-gpu ntasks-per-node open-mode output overcommit overlap oversubscribe preserve-env quiet
    relative tasks-per-node test-only unbuffered usage version wait whole""".split()  # noqa: SIM905
)
#: These only concern the allocation of a job, so Slurm's steps ignore them too.
OF_ALLOCATIONS = frozenset(
    """account comment licenses mail-type mail-user nice partition priority qos use-min-nodes wckey""".split()  # noqa: SIM905
)
_INSTEAD = INSTEAD | {
    **dict.fromkeys(("mem", "mem-per-cpu", "mem-per-gpu"), "the steps of a job share its memory"),
    "time": "a step has the time limit of its job",
    "pty": "the tasks get the streams of srun",
    "signal": "give it to sbatch",
}


def warnings_of(request: Request, environ: Mapping[str, str], *, has_piped_input: bool) -> Iterator[str]:
    """Yields a sentence for each difference that the step meets."""
    if request.is_for_mpirun:  # Its user has not written these options.
        return
    for name, value in request.options.items():
        is_unbound = name in ("cpu-bind", "cpu_bind") and asks_for_no_binding(value)
        if name not in HONOURED | OF_ALLOCATIONS and not is_unbound:
            yield f"--{name} is ignored: {_INSTEAD.get(name, 'it has no effect on a step')}"
    if request.distribution not in ("", "*", "block", "cyclic"):
        yield f"--distribution={request.distribution} is ignored: neighbouring tasks share a node"
    if "SLURM_HOSTFILE" in environ:
        yield "SLURM_HOSTFILE is ignored: choose nodes with --nodelist"
    yield from ignored_variables.warnings_of("step", environ)
    if _keeps_chosen_gpus(request, environ):
        yield "the tasks keep the CUDA_VISIBLE_DEVICES that the script has set, whereas Slurm gives them the job's GPUs"
    if _has_other_gpus_per_node(request, environ):
        yield "the step gets as many GPUs as it asks for, whereas Slurm gives it the job's --gpus-per-node"
    if _has_other_size(request, environ):
        yield f"the step has {request.tasks} task(s), whereas Slurm asks for {request.usual_tasks}; give --ntasks"
    if ":" in request.argv:
        yield "a step runs one program, so the colon and all after it are arguments of the first"
    exported = request.options.get("export") or environ.get("SLURM_EXPORT_ENV") or "ALL"
    if "ALL" not in exported.upper().split(","):
        yield "despite --export, the tasks get all variables of the script"
    yield from export_differences(request.options.get("export", ""), environ, of_step=True)
    if has_piped_input and request.tasks > 1 and request.options.get("input", "all") == "all":
        yield "only task 0 reads piped input; with --input=FILE, or < FILE, all tasks get it"


def _has_other_size(request: Request, environ: Mapping[str, str]) -> bool:
    """Returns whether the step's options change its number of tasks, where Slurm would keep that of the job."""
    deciding = {"ntasks"} if "SLURM_NTASKS" in environ else {"ntasks", "nodes", "ntasks-per-node", "tasks-per-node"}
    return deciding.isdisjoint(request.options) and request.tasks != request.usual_tasks


def _has_other_gpus_per_node(request: Request, environ: Mapping[str, str]) -> bool:
    """Returns whether the step's own number of GPUs overrules the job's --gpus-per-node, which wins in Slurm."""
    of_job = environ.get("SLURM_GPUS_PER_NODE", "").rpartition(":")[2]  # It may begin with a model.
    asks = request.options.keys() & {"gpus", "gpus-per-task", "ntasks-per-gpu"}
    if not of_job.isdecimal() or not asks or request.options.keys() & {"gres", "gpus-per-node"}:
        return False
    tasks_by_node = spread(request.tasks, request.node_count)
    return any(request.gpus_for(position, tasks) != int(of_job) for position, tasks in enumerate(tasks_by_node))


def _keeps_chosen_gpus(request: Request, environ: Mapping[str, str]) -> bool:
    """Returns whether the script has changed the visible GPUs, and the step asks for none that would replace them."""
    of_job = environ.get("_d_cuda_devices")  # see on_host/job.sh
    if not of_job or "SLURM_STEP_ID" in environ or request.hides_gpus or request.gpus_for(0, tasks=1):
        return False
    return environ.get("CUDA_VISIBLE_DEVICES") != of_job
