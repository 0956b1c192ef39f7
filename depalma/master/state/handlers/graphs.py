"""The command that creates a whole graph of jobs, or nothing of it. [pure]"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from graphlib import CycleError, TopologicalSorter

import msgspec

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommandRejected, SubmitGraph
from depalma.master.state.handlers.readers import readers_problem
from depalma.master.state.handlers.submissions import create, with_graph_ids
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field, spec_problem
from depalma.master.state.queue.dependencies import begin, each_problem, settle_in_steps
from depalma.master.state.queue.sources import in_graph, sources_problem
from depalma.master.state.steps import Steps
from depalma.model import Dependency, JobSpec
from depalma.model.jobs import MAX_GRAPH

_NAMED_OF_CYCLE = 20
#: For each job that waits for others of its graph, the positions of these.
_Predecessors = Mapping[int, Sequence[int]]


@handler
def submit_graph(state: ClusterState, command: SubmitGraph) -> Steps[Applied | LogCommandRejected]:
    """Creates all jobs, in the order in which they are given. Answers Applied(their ids)."""
    if known := state.dedup.find("graph", command.request):
        return Applied(known.value, state.version)
    specs = command.specs
    wrong = (yield from graph_problem(specs)) or (yield from reference_problem(state, specs))
    if wrong:
        return wrong
    base = state.next_job
    jobs = []
    for spec in specs:
        jobs.append(create(state, with_graph_ids(with_ids(spec, base), base, base + len(specs) - 1), command.at))
        yield
    for job in jobs:
        yield from begin(state, job, command.at)
        yield
    for job in jobs:
        yield from settle_in_steps(state, job, command.at)
        yield
    answer = tuple(job.id for job in jobs)
    state.dedup.keep("graph", command.request, answer, command.at)
    return Applied(answer, state.version)


def graph_problem(specs: Sequence[JobSpec]) -> Steps[LogCommandRejected | None]:
    """Refuses a graph for what is wrong whatever the cluster: a bad spec, or a member that is not there."""
    if not 1 <= len(specs) <= MAX_GRAPH:
        return bad_field("jobs", f"{len(specs)} jobs", f"1 to {MAX_GRAPH}")
    name, steps = specs[0].graph and specs[0].graph.name, set()
    for place, spec in enumerate(specs):
        if wrong := spec_problem(spec):
            return _within(specs, place, wrong)
        if (spec.graph and spec.graph.name) != name or (spec.graph and spec.graph.step in steps):
            allowed = "in all jobs or in none, with one name and different steps"
            return _within(specs, place, bad_field("graph", spec.graph, allowed))
        if spec.graph:
            steps.add(spec.graph.step)
        missing = next((one.job for one in spec.after if one.job < -len(specs)), None)
        if missing is not None:
            allowed = f"-1 to -{len(specs)} for a job of the graph, or the id of a job that is there"
            return _within(specs, place, bad_field("after.job", missing, allowed))
        yield
    return None


def check_acyclic(specs: Sequence[JobSpec]) -> LogCommandRejected | None:
    """Refuses a graph with a cycle, whose jobs would wait for ever. Its specs must be valid.

    The leader calls this before it proposes a graph; `submit_graph` must not. Releases before 0.4 missed some cycles,
    and their logs have to replay to the state that they gave.
    """
    cycle = find_cycle(_predecessors_of(specs))
    if not cycle:
        return None
    labels = [job_label(specs, place) for place in cycle]
    if len(labels) > _NAMED_OF_CYCLE:
        labels[_NAMED_OF_CYCLE - 1 : -1] = ["…"]
    allowed = "a graph in which each job can start some time"
    return LogCommandRejected("bad_field", f"after: a cycle: {' after '.join(labels)}; allowed: {allowed}")


def reference_problem(state: ClusterState, specs: Sequence[JobSpec]) -> Steps[LogCommandRejected | None]:
    """Refuses a graph that names jobs, results or a code index that do not exist or cannot be waited for."""
    earlier: list[JobSpec] = []
    for place, spec in enumerate(specs):
        unknown = next((one.job for one in spec.after if one.job >= 0 and one.job not in state.jobs), None)
        if unknown is not None:
            message = f"{job_label(specs, place)}: after: there is no job {unknown} (or it is no longer kept)"
            return LogCommandRejected("unknown_job", message)
        wrong = each_problem(spec, lambda job: specs[-1 - job] if job < 0 else state.jobs[job].spec)
        wrong = wrong or readers_problem(state, spec.readers)
        wrong = wrong or (yield from sources_problem(state, spec, spec.sources, spec.count, earlier))
        if wrong:
            return _within(specs, place, wrong)
        earlier.append(spec)
        if not -1 <= spec.code_index <= state.code_index:
            allowed = f"-1 (newest) to {state.code_index}"
            return _within(specs, place, bad_field("code_index", spec.code_index, allowed))
        yield
    return None


def with_ids(spec: JobSpec, base: int) -> JobSpec:
    """Returns the spec with references within its graph replaced by job ids. `base` is the id of the
    graph's first job."""
    if not (spec.after or spec.sources):
        return spec
    after = tuple(_resolved(one, base) for one in spec.after)
    return msgspec.structs.replace(spec, after=after, sources=in_graph(spec.sources, base))


def _resolved(one: Dependency, base: int) -> Dependency:
    """Replaces a dependency's reference within the graph (-1 is the first job, whose id is `base`) by a job id."""
    return msgspec.structs.replace(one, job=base - 1 - one.job) if one.job < 0 else one


def job_label(specs: Sequence[JobSpec], place: int) -> str:
    """Returns what a refusal calls the job at `place` in a graph: its name, or else its position."""
    return specs[place].name or f"jobs.{place}"


def _within(specs: Sequence[JobSpec], place: int, wrong: LogCommandRejected) -> LogCommandRejected:
    """Returns the refusal with the graph's job at `place` named in front of its message."""
    return LogCommandRejected(wrong.code, f"{job_label(specs, place)}: {wrong.message}")


def _predecessors_of(specs: Sequence[JobSpec]) -> _Predecessors:
    """Returns who waits for whom. Dependencies on jobs outside the graph are left out.

    Jobs are named by their position in the graph. This, and each search through the result, takes time in proportion
    to the jobs and dependencies.
    """
    return {
        position: [-1 - job for job in _awaited(spec) if job < 0]
        for position, spec in enumerate(specs)
        if spec.after or spec.sources
    }


def _awaited(spec: JobSpec) -> list[int]:
    """Returns the jobs that a spec waits for or takes results from. A negative number names a job of the same graph."""
    return [one.job for one in spec.after] + [source.job for group in spec.sources for source in group.sources]


def find_cycle(predecessors: _Predecessors) -> list[int]:
    """Returns jobs of which each waits for the next, with the first again at the end; nothing if there is no cycle."""
    try:
        TopologicalSorter(predecessors).prepare()
    except CycleError as error:
        cycle: list[int] = error.args[1]
        return cycle[::-1]  # graphlib lists each job before the one that waits for it
    return []
