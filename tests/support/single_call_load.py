"""A simulated client that submits one small job after the other, so that the queue is mostly empty.

Assignments then share the log entry of their submission, which does not happen in a busy cluster.
"""

from __future__ import annotations

from random import Random

from depalma.master.state.commands import SubmitJob
from depalma.master.state.machine import ClusterStateMachine
from depalma.model import JobSpec
from depalma.testing.cluster import SimCluster
from tests.support.job_load import JobClient, JobLoad
from tests.support.sim_processes import SURE


class SingleCallLoad(JobLoad):
    """The agents and checks of a JobLoad, with one such client."""

    def __init__(self, cluster: SimCluster[ClusterStateMachine], random: Random) -> None:
        super().__init__(cluster, random)
        self.clients = [_LoneCaller(self, "c0")]


class _LoneCaller(JobClient):
    pause_s = 0.1

    def _choose(self) -> None:
        name, self._job = self._load.name_of_next_job(), None
        spec = JobSpec(kind="function", function=SURE, name=name)
        self._begin("submit", (1, True), lambda at: SubmitJob(name, spec, at), name)
