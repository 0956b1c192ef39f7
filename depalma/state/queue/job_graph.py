"""The shape of a graph of jobs: which of them waits for which. [pure]

Jobs are named by their position in the graph. Everything here takes time in proportion to the jobs and dependencies.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from graphlib import CycleError, TopologicalSorter

from depalma.model import JobSpec

#: For each job that waits for others of its graph, the positions of these.
Predecessors = Mapping[int, Sequence[int]]


def predecessors_of(specs: Sequence[JobSpec]) -> Predecessors:
    """Returns who waits for whom. Dependencies on jobs outside the graph are left out."""
    return {
        position: [-1 - job for job in _awaited(spec) if job < 0]
        for position, spec in enumerate(specs)
        if spec.after or spec.sources
    }


def _awaited(spec: JobSpec) -> list[int]:
    """Returns the jobs that a spec waits for or takes results from. A negative number names a job of the same graph."""
    return [one.job for one in spec.after] + [source.job for group in spec.sources for source in group.sources]


def find_cycle(predecessors: Predecessors) -> list[int]:
    """Returns jobs of which each waits for the next, with the first again at the end; nothing if there is no cycle."""
    try:
        TopologicalSorter(predecessors).prepare()
    except CycleError as error:
        cycle: list[int] = error.args[1]
        return cycle[::-1]  # graphlib lists each job before the one that waits for it
    return []


def total_depth(predecessors: Predecessors) -> int:
    """Returns the sum, over all jobs, of the longest chain of jobs that each waits for. Errors: CycleError."""
    depths: dict[int, int] = {}
    for job in TopologicalSorter(predecessors).static_order():
        depths[job] = max((depths[earlier] + 1 for earlier in predecessors.get(job, ())), default=0)
    return sum(depths.values())
