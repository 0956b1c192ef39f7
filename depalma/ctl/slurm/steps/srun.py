"""`srun` within a job: from its command line to a step."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Mapping, Sequence

from depalma.ctl.slurm.options import SLURM_RELEASE, STEP
from depalma.ctl.slurm.steps import allocation, nodes, variables
from depalma.ctl.slurm.steps.children import raise_file_limit
from depalma.ctl.slurm.steps.node_tasks import Launch
from depalma.ctl.slurm.steps.request import Request
from depalma.ctl.slurm.steps.step import Step
from depalma.ctl.slurm.steps.streams import Streams


def main(arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    """Returns the exit code. Errors: ValueError, OSError."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    options, argv = STEP.parse(arguments)
    if answer := _answer(options):
        sys.stdout.write(f"{answer}\n")
        return 0
    for name in ("nodelist", "exclude"):
        if "/" in options.get(name, ""):
            with open(options[name], encoding="utf-8") as file:
                options[name] = file.read()
    environ = variables.inherited(environ)
    if "chdir" in options:
        os.chdir(options["chdir"])
        environ["PWD"] = os.getcwd()
    job_nodes, own = nodes.load(environ)
    request = Request(options, argv, environ, job_nodes)
    if "time" in options:
        sys.stderr.write("srun: --time is ignored: a step has the time limit of its job\n")
    if "test-only" in options:
        sys.stderr.write(f"srun: the step would run {request.tasks} task(s) on {request.node_count} node(s)\n")
        return 0
    return asyncio.run(_step(request, environ, job_nodes, own).run())


def _answer(options: Mapping[str, str]) -> str:
    """Returns what to print for options that start nothing."""
    if options.keys() & {"help", "usage"}:
        return f"Usage: srun [OPTIONS] COMMAND [ARGUMENT...]\n\nOptions, as in Slurm: {STEP}"
    if "version" in options:
        return f"slurm {SLURM_RELEASE} (depalma)"
    return "MPI plugin types are...\n\tnone\n\tpmi2" if options.get("mpi") == "list" else ""


def _step(request: Request, environ: dict[str, str], job_nodes: Sequence[nodes.Node], own: int) -> Step:
    """Waits until the job has room for the step."""
    raise_file_limit()
    step_id = allocation.next_step_id(environ, own)
    shares = allocation.allocate(request, environ, own)
    if turn := environ.pop("_d_turn", ""):  # see on_host/srun
        os.close(int(turn))
    shared = variables.of_step(request, step_id, shares, job_nodes, own) | request.exports()
    launches = {
        share.node: Launch(
            origin=own,
            argv=request.argv,
            directory=os.getcwd(),
            environ=environ,
            variables=variables.of_node(job_nodes[share.node], position, share) | shared,
            ranks=list(share.ranks),
            gpus=share.gpus,
            gpus_per_task=request.gpus_per_task,
            serves_pmi=request.serves_pmi,
        )
        for position, share in enumerate(shares)
    }
    streams = Streams(request.options, environ | shared, shares, job_nodes)
    return Step(launches, job_nodes, streams, kills_on_bad_exit=request.kills_on_bad_exit)
