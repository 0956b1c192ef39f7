"""Leases of single attempts, and commands that go from one agent to the next."""

from __future__ import annotations

from typing import Any

import pytest

from depalma.agent.core import events as ev
from depalma.model import JobSpec, Report
from depalma.model.machines.lease import SurvivalRule
from depalma.model.protocols.agents import Kill, LeasesGranted, Suspended, Welcome

RULE = SurvivalRule(0.25, 1800.0)
WELCOME = Welcome(1, "m1", 10.0, 1.0, (), survival=RULE)
LONG, SHORT = (1, 0, 1), (2, 0, 1)


def command(**fields: Any) -> JobSpec:
    return JobSpec(kind="command", argv=("true",), survive_s=100.0, **fields)


def running(rig_of: Any, spec: JobSpec, *, granted: bool = True) -> Any:
    """Returns a core whose last heartbeat was at 100, and which has run LONG for a second."""
    rig = rig_of()
    rig(WELCOME)
    for action in rig.assign(LONG, spec=spec):
        if isinstance(action, ev.Prepare):
            rig(ev.Prepared(action.need))
    rig(ev.WorkerReady(1))
    asked = rig.one(rig(ev.Tick(), after_s=1.0), ev.RequestLeases)
    if granted:
        assert rig.one(rig(LeasesGranted(asked.leases)), ev.RenewLease).longer == {LONG: 200.0}
    return rig


def successor(rig_of: Any, rig: Any, *journal: Report) -> Any:
    new = rig_of(connect=False)
    new.core.pending.update(dict.fromkeys([LONG], *journal) if journal else {})
    new(ev.TookOver(WELCOME, 110.0, ((rig.core.attempts[LONG].outliving, 200.0),)), after_s=20.0)
    return new


def test_the_default_lease_is_a_quarter_of_the_run_time_and_takes_few_log_entries() -> None:
    leases = [10.0]
    for age_s in range(10_000):
        leases.append(RULE.lease_s(-1.0, age_s, leases[-1]))
        assert min(1800, age_s / 4) <= leases[-1] <= min(1800, max(10, age_s * 0.28))
    assert len(set(leases)) < 60
    assert RULE.lease_s(0.0, 10_000, 10.0) == 10.0


def test_a_lease_counts_only_once_it_is_granted(rig_of: Any) -> None:
    rig = running(rig_of, command(), granted=False)
    rig.one(rig(ev.Tick(), after_s=9.0), ev.KillAll)


def test_nothing_is_asked_for_or_kept_without_a_rule_of_the_leader(rig_of: Any) -> None:
    rig = rig_of()
    rig.assign(LONG, spec=command())
    rig.none(rig(ev.Tick(), after_s=1.0), ev.RequestLeases, ev.LetOutlive)


def test_after_the_lease_no_assignment_of_the_old_connection_starts(rig_of: Any) -> None:
    rig = running(rig_of, command())
    rig.one(rig(ev.Tick(), after_s=9.0), ev.Reconnect)
    rig(WELCOME)
    assert not rig.launched(rig.assign(SHORT))


def test_a_result_waits_until_the_deadline_of_its_attempt_and_then_the_agent_ends(rig_of: Any) -> None:
    rig = running(rig_of, command())
    rig.end(LONG)
    rig.none(rig(ev.Tick(), after_s=98.0), ev.KillAll)
    assert LONG in rig.core.pending
    rig.one(rig(ev.Tick(), after_s=1.0), ev.KillAll)


@pytest.mark.parametrize(
    ("limit_s", "event", "outcome"),
    [(30.0, ev.Tick(), "timed_out"), (0.0, ev.OwnerChanged("input", end=True), "moved")],
)
def test_time_limit_and_owner_act_without_a_leader(rig_of: Any, limit_s: float, event: Any, outcome: str) -> None:
    first = running(rig_of, command(timeout_s=limit_s))
    for rig in (successor(rig_of, first), first):
        rig.one(rig(event, after_s=130.0 - rig.now), ev.StopCommand)
        assert rig.outcomes(rig.end(LONG)) == {LONG: outcome}


def test_the_deadline_of_a_worker_is_told_anew_before_it_gets_its_next_task(rig_of: Any) -> None:
    spec = JobSpec(kind="function", function="m:f", survive_s=100.0)
    rig = running(rig_of, spec)
    rig.assign((1, 1, 1), (1, 2, 1), spec=spec)
    kinds = [type(action) for action in rig.end(LONG)]
    assert kinds.index(ev.RenewLease) < kinds.index(ev.SendTasks)


def test_a_command_that_was_told_to_end_does_not_succeed_under_the_next_agent(rig_of: Any) -> None:
    rig = running(rig_of, command())
    rig(Kill(1, 1, (LONG,), "moved", "drained"))
    assert rig.outcomes(successor(rig_of, rig).end(LONG)) == {LONG: "moved"}


def test_the_next_agent_resumes_what_the_last_one_has_suspended(rig_of: Any) -> None:
    rig = running(rig_of, command(timeout_s=5.0))
    rig(Suspended(1, 1, (1,)))
    new = successor(rig_of, rig)
    new.connect()
    new.one(new(Suspended(1, 1, ())), ev.Resume)
    new.none(new(ev.Tick(), after_s=3.0), ev.StopCommand)


def test_an_earlier_return_of_a_running_command_is_not_reported_again(rig_of: Any) -> None:
    core = successor(rig_of, running(rig_of, command()), Report(*LONG, "returned")).core
    assert (LONG in core.attempts, LONG in core.pending) == (True, False)


def test_a_command_gets_its_time_to_save_although_its_limit_passed_without_an_agent(rig_of: Any) -> None:
    new = successor(rig_of, running(rig_of, command(timeout_s=10.0, warn_signal="USR1", warn_before_s=3.0)))
    new.none(new(ev.Tick()), ev.Signal, ev.StopCommand)
    new.one(new(ev.Tick(), after_s=2.0), ev.Signal)
    new.none(new(ev.Tick(), after_s=2.5), ev.StopCommand)
    new.one(new(ev.Tick(), after_s=0.5), ev.StopCommand)


@pytest.mark.parametrize(("outcome", "code"), [("succeeded", 0), ("failed", 85)])
def test_no_outcome_is_on_disk_that_the_last_commit_may_change(rig_of: Any, outcome: str, code: int) -> None:
    rig = running(rig_of, command(checkpoint="state", checkpoint_exit_code=85))
    assert rig.outcomes(rig.end(LONG, outcome=outcome, exit_code=code)) == {}
