"""Shares the CPUs and GPUs of a job among its steps, so that `srun -n1 ... &` in a loop is a queue.

Each CPU and GPU of each node is an empty directory on the script's host. An srun locks those that it uses, and the
kernel frees them however it ends.
"""

from __future__ import annotations

import fcntl
import os
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from depalma.ctl.slurm.steps.nodes import state_path
from depalma.ctl.slurm.steps.request import Request
from depalma.model.submission.slurm_layout import ranks_by_node

_RETRY_S = 0.1
#: An srun within a step may run on any node. Each node numbers its steps in a range of its own.
_STEPS_PER_NODE = 1_000_000


class Share(NamedTuple):
    """What a step has on one node."""

    node: int
    ranks: Sequence[int]
    gpus: Sequence[int]  #: positions among the job's GPUs there; empty if the step sees them all


def next_step_id(environ: Mapping[str, str], own_node: int) -> int:
    """Returns a number that no other step of the job has."""
    numbers = state_path(environ, "numbers")
    os.makedirs(numbers, exist_ok=True)
    number = len(os.listdir(numbers))
    while True:
        try:
            # mkdir is atomic, so of two sruns that race for a number only one gets it.
            os.mkdir(f"{numbers}/{number}")
        except FileExistsError:
            number += 1
        else:
            return own_node * _STEPS_PER_NODE + number


def allocate(request: Request, environ: Mapping[str, str], own_node: int) -> list[Share]:
    """Waits until the step fits, and returns its shares. They are held until this process ends.

    Errors: ValueError if --immediate allows no more waiting.
    """
    candidates = sorted(request.allowed, key=lambda node: (node not in request.required, node != own_node))
    if len(request.required) >= request.node_count:
        candidates = sorted(request.required)
    ranks = ranks_by_node(request.tasks, request.node_count, cyclic=request.distribution == "cyclic")
    if request.overlaps:
        # Within a step, or below mpirun, the GPUs have been dealt out already.
        job_gpus = 0 if request.is_for_mpirun or "SLURM_STEP_ID" in environ else _gpus_of_job(environ)
        places = zip(sorted(candidates[: len(ranks)]), ranks, strict=True)
        return [
            Share(node, own, list(range(min(request.gpus_for(position, len(own)), job_gpus))))
            for position, (node, own) in enumerate(places)
        ]
    began = time.monotonic()
    while True:
        with ExitStack() as alone, ExitStack() as locks:
            # One srun allocates at a time, and a try that falls short releases all that it has locked.
            fcntl.flock(_opened(state_path(environ), alone), fcntl.LOCK_EX)
            shares = _take_nodes(request, environ, candidates, ranks, locks)
            if len(shares) == len(ranks):
                locks.pop_all()
                return shares
        if request.immediate_s and time.monotonic() - began > request.immediate_s:
            raise ValueError(f"Unable to create step: other steps have held its CPUs for {request.immediate_s} s")
        time.sleep(_RETRY_S)


def _gpus_of_job(environ: Mapping[str, str]) -> int:
    return len(environ.get("DEPALMA_GPUS", "").replace(",", " ").split())


def _take_nodes(
    request: Request, environ: Mapping[str, str], nodes: Sequence[int], ranks: Sequence[Sequence[int]], locks: ExitStack
) -> list[Share]:
    """Locks CPUs and GPUs for the step on those nodes that have room now, and returns the shares, perhaps too few.

    The locks are added to `locks`.
    """
    job_cpus = int(environ.get("SLURM_CPUS_ON_NODE", 1))
    job_gpus = _gpus_of_job(environ)
    shares: list[Share] = []
    for node in nodes:
        own = ranks[len(shares)]
        wanted_gpus = request.gpus_for(len(shares), len(own))
        wanted_cpus = request.cpus_for(len(own), job_cpus)
        with ExitStack() as of_node:
            cpus = _take(state_path(environ, f"{node}.cpu"), wanted_cpus, job_cpus, of_node)
            gpus = _take(state_path(environ, f"{node}.gpu"), wanted_gpus, job_gpus, of_node)
            if cpus is not None and gpus is not None:
                locks.push(of_node.pop_all())
                shares.append(Share(node, own, gpus))
            elif node in request.required and len(request.required) <= len(ranks):
                break
        if len(shares) == len(ranks):
            break
    return shares


def _take(prefix: str, wanted: int, present: int, locks: ExitStack) -> list[int] | None:
    """Locks `wanted` of a node's `present` CPUs or GPUs, or all if it has fewer.

    Returns their numbers, or None if too few are free. Each is the lock on the directory `prefix` plus its number.
    """
    taken: list[int] = []
    for number in range(present):
        if len(taken) == wanted:
            break
        try:
            fcntl.flock(_opened(f"{prefix}{number}", locks), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            continue
        taken.append(number)
    return taken if len(taken) == min(wanted, present) else None


def _opened(directory: str, stack: ExitStack) -> int:
    """Returns a file descriptor of a directory to lock, which `stack` closes. The directory is made if need be."""
    os.makedirs(directory, exist_ok=True)
    descriptor = os.open(directory, os.O_RDONLY)
    stack.callback(os.close, descriptor)
    return descriptor
