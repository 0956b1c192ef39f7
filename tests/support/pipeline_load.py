"""Simulated pipelines: tasks take the results of earlier ones."""

from __future__ import annotations

import pickle
from random import Random

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import SubmitJob
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.queue.sources import cause_of, outcome_of
from depalma.model import JobSpec
from depalma.model.submission.sources import SAME_SUBMISSION, Source, SourceGroup
from depalma.testing.cluster import SimCluster, Violation
from tests.support.sim_processes import SURE
from tests.support.single_call_load import SingleCallLoad

#: More would not end in the time that a run has after its last fault.
_MOST_UNFINISHED = 2
_MOST_DEPTH = 3


class PipelineLoad(SingleCallLoad):
    """Adds pipelines, and the checks that each task got the right results or has a true first cause."""

    def __init__(self, cluster: SimCluster[ClusterStateMachine], random: Random) -> None:
        super().__init__(cluster, random)
        self.clients[0].pause_s = 0.4

    def begin(self) -> None:
        """Start."""
        super().begin()
        self._go_on()

    def _go_on(self) -> None:
        if not self.active:
            return
        self.cluster.timeline.after(0.1, self._go_on)
        for master in self.hosts.masters.leaders():
            stages = [job for job in master.state.jobs.values() if job.spec.sources]
            if sum(not job.is_final for job in stages) < _MOST_UNFINISHED:
                earlier = stages[len(stages) - len(stages) % _MOST_DEPTH :]
                master.propose(SubmitJob("", self._stage([job.id for job in earlier]), master.wall()))

    def _stage(self, earlier: list[int]) -> JobSpec:
        """Returns a chain of two tasks, of which the first takes results of the earlier jobs."""
        random = self.random
        of_first = tuple(Source(job, job, random.randrange(2)) for job in earlier)
        groups = (SourceGroup(0, 1, of_first), SourceGroup(1, 1, (Source(0, SAME_SUBMISSION, 0),)))
        return JobSpec(
            kind="function",
            function=random.choice([SURE, SURE, "pkg:f"]),
            count=2,
            sources=groups if earlier else groups[1:],
            lost_retries=1000,
        )

    def judge(self) -> None:
        """Raise Violation if a guarantee does not hold."""
        super().judge()
        machine = self.cluster.nodes[self.cluster.names[0]].machine
        assert machine is not None
        self._check_arguments(machine.state)
        _check_causes(machine.state)

    def _check_arguments(self, state: ClusterState) -> None:
        executions = self.hosts.executions
        for ref, table in executions.source_results.items():
            job = state.jobs[ref[0]]
            wanted = {one.key: (one.job, one.task) for one in job.sources.of_task(ref[1])} if job.sources else {}
            given = {key: _attempt_of(result) for key, result in pickle.loads(table).items()} if table else {}
            if {key: attempt[:2] for key, attempt in given.items()} != wanted:
                raise Violation(f"{ref} began with the results of {given}, and its sources are {wanted}")
            if not executions.succeeded.issuperset(given.values()):
                raise Violation(f"{ref} began with the results of {given}, which did not all succeed")


def _attempt_of(result: bytes) -> tuple[int, ...]:
    return tuple(map(int, result.split(b".")))


def _check_causes(state: ClusterState) -> None:
    for job in state.jobs.values():
        for task in range(job.total if job.sources else 0):
            outcome = job.outcome(task)
            if outcome is not None and outcome.state == "cancelled":
                cause = cause_of(outcome)
                first = outcome_of(state, cause) if cause else None
                if first is None or first.state != "failed":
                    raise Violation(f"task {job.id}.{task} was cancelled without a failure: {outcome.error}")
