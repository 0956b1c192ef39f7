"""The product's own state machine under the simulated cluster: clients, agents and a leader's services in bad
weather."""

from __future__ import annotations

from itertools import combinations

import pytest

from depalma.master.state.commands import SubmitJob
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.request_dedup import RequestDedup
from depalma.model import JobSpec
from depalma.testing import Violation
from tests.support.job_load import JobLoad
from tests.support.simulation import FAULTS_S, RUN_S, Simulation

#: runs of a second or two each, on machines that do other things too
pytestmark = pytest.mark.timeout(600)


def run_with_faults(seed: int) -> tuple[Simulation, JobLoad, ClusterStateMachine]:
    simulation = Simulation(seed, jobs=True)
    simulation.go()
    assert isinstance(simulation.load, JobLoad)
    machine = simulation.cluster.nodes["m1"].machine
    assert isinstance(machine, ClusterStateMachine)
    return simulation, simulation.load, machine


def test_runs_are_judged_by_enough_evidence() -> None:
    """Leaders die, power fails, disks break, networks part, agents die or are cut off; every invariant holds, and
    retries and open-ended operations are among what is judged."""
    kinds: set[str] = set()
    states: set[str] = set()
    acknowledged = reads = unknown = asked_again = begun = 0
    for seed in range(5):
        _, load, machine = run_with_faults(seed)
        kinds |= {one.kind for one in load.history.operations if one.known}
        states |= {job.state() for job in machine.state.jobs.values()}
        acknowledged += load.acknowledged
        reads += load.reads
        unknown += load.unknown
        asked_again += load.asked_again
        begun += load.hosts.executions.begun

    assert kinds == {"submit", "add", "read", "cancel", "close"}
    assert {"succeeded", "failed", "cancelled"} <= states
    assert acknowledged > 1_000
    assert reads > 500
    assert unknown > 10
    assert asked_again > 100
    assert begun > 200


def with_jobs_at_the_repair(*specs: JobSpec) -> Simulation:
    """Returns a run without other clients or faults of masters, in which these jobs come just before the repair."""
    simulation = Simulation(0, jobs=True)
    cluster, load = simulation.cluster, simulation.load
    load.clients.clear()
    simulation.fault_injector._inject_next = lambda: None

    def submit() -> None:
        leader = cluster.leader()
        for number, spec in enumerate(specs):
            load.hosts.masters.propose(leader, SubmitJob(f"late-{number}", spec, cluster.nodes[leader].clock.time()))

    cluster.timeline.after(FAULTS_S - 0.1 - cluster.clock.monotonic(), submit)
    return simulation


def test_a_long_queue_is_not_taken_for_a_stuck_one() -> None:
    simulation = with_jobs_at_the_repair(*[JobSpec(kind="command", argv=("/bin/true",), count=6)] * 125)
    assert simulation.go().virtual_s > RUN_S + 1


def test_a_job_that_does_not_end_is_found_out() -> None:
    simulation = with_jobs_at_the_repair(JobSpec(kind="command", argv=("/bin/true",), open=True))
    with pytest.raises(Violation, match="everything that was begun has ended"):
        simulation.go()
    assert simulation.cluster.clock.monotonic() < RUN_S + 0.1
    assert simulation.load.jobs_left == 1
    assert simulation.fault_injector.repaired


@pytest.mark.parametrize("frozen_s", [0.5, 3.0], ids=["within its lease", "beyond it"])
def test_an_agent_that_is_stopped_while_its_monitor_is_frozen_ends_and_no_order_of_it_is_followed(frozen_s) -> None:
    simulation = Simulation(0, jobs=True)
    cluster, (agent, *_) = simulation.cluster, simulation.load.hosts.agents
    agent.start()
    cluster.wait_until(agent.holds_lease, within_s=5.0, what="it has a lease")
    cluster.run_for(0.2)
    agent.processes.frozen = True
    agent.stop()
    simulation.load.hosts.cuts.blocked |= {(agent.name, name) for name in cluster.names if frozen_s > 1}
    cluster.run_for(frozen_s)  # renewals queue up; at the end of the lease the agent kills all, and they are void
    agent.processes.thaw()
    cluster.wait_until(lambda: agent.core is None, within_s=0.1, what="it has ended")
    simulation.load.hosts.masters.close()
    assert not agent.processes.lease_until


def test_a_machine_that_forgets_its_answers_is_found_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """Retries would then make second jobs (I10), or be answered differently (I7)."""
    monkeypatch.setattr(RequestDedup, "find", lambda self, kind, request: None)
    with pytest.raises(Violation, match=r"I10|I7"):
        list(map(run_with_faults, range(20)))


def test_a_stale_read_contradicts_the_history() -> None:
    """The linearizability checker sees what clients saw: one read that shows what was before a change is too much."""
    _, load, _ = run_with_faults(2)
    reads = [one for one in load.history.operations if one.kind == "read" and one.known]
    stale, read = next(
        (first, third)
        for key in dict.fromkeys(read.key for read in reads)
        for first, second, third in combinations([read for read in reads if read.key == key], 3)
        if first.output[0] < second.output[0] and second.returned_s < third.invoked_s
    )
    read.output = stale.output

    with pytest.raises(Violation, match=f"I7: {read.key}: no order explains its history"):
        load.judge()


def test_a_lost_write_is_found_out() -> None:
    _, load, machine = run_with_faults(2)
    acknowledged = {one.key for one in load.history.operations if one.kind == "submit" and one.known}
    lost = next(job for job in machine.state.jobs.values() if job.spec.name in acknowledged and job.spec.hold)
    for node in load.cluster.nodes.values():
        del node.machine.state.jobs[lost.id]

    with pytest.raises(Violation, match=f"I1: .*{lost.spec.name} .*no such job"):
        load.judge()
