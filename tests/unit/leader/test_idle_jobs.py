"""Which open jobs the leader closes because they are idle."""

from __future__ import annotations

from depalma.items import pack
from depalma.master.leader.stalls import IdleJobs
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AddTasks, AnyLogCommand, Applied, CancelJobs, SubmitJob
from depalma.master.state.machine import apply
from depalma.model import JobSpec, Payload


def do(state: ClusterState, command: AnyLogCommand) -> None:
    outcome = apply(state, command, state.version + 1)
    assert isinstance(outcome, Applied), outcome


def submit(state: ClusterState, **spec: object) -> int:
    number = state.next_job
    do(state, SubmitJob(f"s{number}", JobSpec(kind="command", argv=("true",), **spec), 1.0))  # type: ignore[arg-type]
    return number


def test_an_open_job_is_closed_after_its_idle_time_and_not_before() -> None:
    state = ClusterState.empty()
    job = submit(state, open=True, count=0)
    submit(state)  # not open
    idle = IdleJobs(60.0)
    assert idle.over(state.jobs.values(), now=0.0) == []
    assert idle.over(state.jobs.values(), now=59.0) == []
    assert idle.over(state.jobs.values(), now=60.0) == [job]


def test_work_starts_the_idle_time_anew() -> None:
    state = ClusterState.empty()
    job = submit(state, open=True, count=0)
    idle = IdleJobs(60.0)
    idle.over(state.jobs.values(), now=0.0)
    do(state, AddTasks("a", job, Payload(inline=pack([b"x"])), 1, 2.0))
    assert idle.over(state.jobs.values(), now=61.0) == [], "it has a task to run"
    do(state, CancelJobs("c", (job,), 3.0))
    assert idle.over(state.jobs.values(), now=200.0) == [], "it has ended"
