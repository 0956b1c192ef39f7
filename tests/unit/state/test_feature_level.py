"""The feature level in the replicated state, and what commands and tasks need of it."""

from typing import get_args

import pytest

import depalma
from depalma.model import HostFacts, JobSpec
from depalma.model.features import (
    CURRENT_LEVEL,
    LEVEL_0_1,
    LEVEL_0_2,
    LEVEL_0_4,
    LEVEL_0_5,
    level_of_release,
)
from depalma.state import commands as c
from depalma.state.handlers import host_lifecycle
from depalma.state.machine import ClusterStateMachine
from depalma.state.queue.eligibility import misfit

KINDS_OF_0_1 = """
code.ack code.add code.append code.fail code.lag group.add group.remove group.set host.add host.drain host.invite
host.join host.lost host.note_owner host.recovered host.remove host.set host.set_owner host.suspect host.undrain
host.up job.add_tasks job.cancel job.close job.forget job.hold job.release job.resume job.retry job.set job.submit
job.submit_graph job.suspend master.change order.limit order.quota order.set order.share schedule.add schedule.remove
schedule.tick task.assign task.assign_gang task.finish task.start task.visit time.pass webhook.add webhook.deliver
webhook.remove webhook.replay webhook.set webhook.test
"""
KINDS_OF_0_2 = """
host.pause host.revoke host.set_person host.unpause job.retry_with_dependents mail.queue task.assign_nested
task.cancel user.add user.note_uses user.remove user.revoke user.set user.token
"""


def facts(version, attachments=True):
    return HostFacts(4, 4, 1 << 30, 0, version, "3.11", "", attachments=attachments)


def test_the_level_of_this_release_follows_its_number():
    assert level_of_release(depalma.__version__) == CURRENT_LEVEL


@pytest.mark.parametrize(("level", "released"), [(LEVEL_0_1, KINDS_OF_0_1), (LEVEL_0_2, KINDS_OF_0_2)], ids=["1", "2"])
def test_no_command_claims_a_release_that_does_not_know_it(level, released):
    claiming = {kind.__struct_config__.tag for kind in get_args(c.AnyLogCommand) if kind.since == level}
    assert claiming == set(released.split()), "a new command needs `since = LEVEL_...`"


def test_a_new_option_needs_the_level_in_every_command_that_carries_it():
    plain, new = JobSpec(kind="command", argv=("true",)), JobSpec(kind="command", argv=("true",), survive_s=0)
    for spec, level in ((plain, LEVEL_0_1), (new, LEVEL_0_4)):
        assert c.SubmitJob("", spec, 0).needed_level() == level
        assert c.SubmitGraph("", (plain, spec), 0).needed_level() == level
        assert c.AddSchedule("", "nightly", spec, "@daily", "UTC", 1, 0).needed_level() == level


def test_agents_that_report_the_same_version_are_told_apart():
    found = [facts("0.1.0", attachments=False), facts("0.1.0"), facts("0.4.2"), facts("1.0.0rc1"), facts("?")]
    assert [each.feature_level for each in found] == [1, 2, 4, 100, 1]


def test_the_level_never_falls_and_outlives_a_snapshot(bench):
    bench.ok(c.RaiseFeatureLevel(LEVEL_0_4, (), bench.tick()))
    bench.ok(c.RaiseFeatureLevel(LEVEL_0_2, (), bench.tick()))
    bench.machine.restore(list(bench.machine.snapshot()))
    assert bench.state.feature_level == LEVEL_0_4


@pytest.mark.parametrize("of_the_leader", [False, True])
def test_masters_that_differ_on_hiding_gpus_agree_from_level_5_on(bench, of_the_leader):
    bench.host("h1")
    bench.twin.state.hides_gpus = False  # as in the snapshot of a master that ran 0.3 when the first agent came
    bench.ok(c.RaiseFeatureLevel(LEVEL_0_4, (), bench.tick(), of_the_leader))
    assert (bench.state.hides_gpus, bench.twin.state.hides_gpus) == (True, False), "0.4 does not know the field"
    bench.ok(c.RaiseFeatureLevel(LEVEL_0_5, (), bench.tick(), of_the_leader))
    assert bench.state.hides_gpus == bench.twin.state.hides_gpus == of_the_leader


def test_a_first_agent_that_comes_while_the_level_rises_still_hides_gpus(bench):
    bench.host("h1")
    bench.ok(c.RaiseFeatureLevel(LEVEL_0_5, (), bench.tick(), None))
    assert bench.state.hides_gpus


@pytest.mark.parametrize(
    ("level", "code", "is_same"),
    [(LEVEL_0_4, "unknown_host", False), (LEVEL_0_5, "unknown_host", True), (LEVEL_0_5, "other_code", False)],
)
def test_from_level_5_on_a_refusal_can_be_reworded(bench, monkeypatch, level, code, is_same):
    bench.ok(c.RaiseFeatureLevel(level, (), bench.tick()))
    bench.refused(c.HostUp("nobody", "life", facts("0.5.0"), bench.tick()))
    monkeypatch.setattr(host_lifecycle, "unknown_host", lambda _: c.LogCommandRejected(code, "better words"))
    later_release = ClusterStateMachine()
    for index, command in enumerate(bench.log, 1):
        later_release.apply(command, index)
    assert (later_release.state_hash == bench.machine.state_hash) == is_same


def test_a_task_with_a_new_option_is_not_given_to_an_old_agent(bench):
    bench.host("h1")
    bench.ok(c.HostUp("h1", "h1-1", facts("0.1.0"), bench.tick()))
    job = bench.submit(survive_s=60.0)
    bench.assign((job.id, 0, 1))
    assert not job.running
    assert "needs Depalma 0.4" in misfit(job.request, bench.state.hosts["h1"], 4)

    bench.ok(c.HostUp("h1", "h1-1", facts("0.4.0"), bench.tick()))
    bench.assign((job.id, 0, 1))
    assert list(job.running) == [0]
