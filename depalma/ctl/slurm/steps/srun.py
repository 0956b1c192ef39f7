"""`srun` within a job: from its command line to a step."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Mapping, Sequence

from depalma.ctl.slurm.options import SLURM_RELEASE, STEP, streams_of_srun
from depalma.ctl.slurm.steps import allocation, children, nodes, refusals, variables
from depalma.ctl.slurm.steps.children import run_with_children
from depalma.ctl.slurm.steps.node_tasks import Launch
from depalma.ctl.slurm.steps.request import Request
from depalma.ctl.slurm.steps.step import Step
from depalma.ctl.slurm.steps.streams import Streams


def main(arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    """Runs srun with these arguments, and returns its exit code. Errors: ValueError, OSError."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    options, argv = STEP.parse(arguments)
    if answer := _answer(options):
        sys.stdout.write(f"{answer}\n")
        return 0
    options = STEP.in_environment(environ) | options
    for name in options.keys() & {"nodelist", "nodefile", "exclude"}:
        if name == "nodefile" or "/" in options[name]:
            with open(options[name], encoding="utf-8") as file:
                options[name] = file.read()
    environ = variables.inherited(environ)
    if "chdir" in options:
        options |= streams_of_srun(options, os.getcwd())
        os.chdir(options["chdir"])
        environ["PWD"] = os.getcwd()
    job_nodes, own = nodes.load(environ)
    request = Request(options, argv, environ, job_nodes)
    refusals.check(request, environ)
    if "test-only" in options:
        sys.stderr.write(f"srun: the step would run {request.tasks} task(s) on {request.node_count} node(s)\n")
        return 0
    return run_with_children(_step(request, environ, job_nodes, own).run())


def _answer(options: Mapping[str, str]) -> str:
    """Returns the text to print for --help, --usage, --version and --mpi=list, which start no step; otherwise ""."""
    if options.keys() & {"help", "usage"}:
        return f"Usage: srun [OPTIONS] COMMAND [ARGUMENT...]\n\nOptions, as in Slurm: {STEP}"
    if "version" in options:
        return f"slurm {SLURM_RELEASE} (depalma)"
    return "MPI plugin types are...\n\tnone\n\tpmi2" if options.get("mpi") == "list" else ""


def _step(request: Request, environ: dict[str, str], job_nodes: Sequence[nodes.Node], own: int) -> Step:
    """Waits until the job has free CPUs and GPUs for a step, and returns the step, ready to run."""
    limits_of_tasks = children.own_limits()
    children.raise_file_limit()
    step_id = allocation.next_step_id(environ, own)
    shares = allocation.allocate(request, environ, own)
    if turn := environ.pop("_d_turn", ""):  # see on_host/srun
        os.close(int(turn))
    shared = variables.of_step(request, step_id, shares, job_nodes, own)
    exported = variables.exported(request, environ)
    launches = {
        share.node: Launch(
            origin=own,
            argv=request.argv,
            directory=os.getcwd(),
            environ=exported,
            variables=variables.of_node(request, job_nodes[share.node], position, share) | shared,
            ranks=list(share.ranks),
            gpus=share.gpus,
            gpus_per_task=request.gpus_per_task,
            tasks_per_gpu=request.tasks_per_gpu,
            serves_pmi=request.serves_pmi,
            limits=limits_of_tasks,
        )
        for position, share in enumerate(shares)
    }
    job_name = {"SLURM_JOB_NAME": environ.get("SLURM_JOB_NAME", "")}  # `%x` ignores the name of the step.
    streams = Streams(request.options, environ | shared | job_name, shares, job_nodes)
    return Step(request, launches, job_nodes, streams)
