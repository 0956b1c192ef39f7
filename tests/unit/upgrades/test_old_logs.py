"""Entries of earlier releases get their old rules, in cases that the releases' fuzzers seldom reach (tests/compat)."""

from __future__ import annotations

import random

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from depalma.master.state import commands as c
from depalma.master.state.commands.base import Origin
from depalma.master.state.machine import ClusterStateMachine, UnknownLogCommand
from depalma.model import HostFacts, JobSpec, Report
from depalma.model.machines.releases import RELEASE, release_name
from depalma.model.submission.job_changes import JobChanges
from depalma.upgrades.log_entries import RaiseFeatureLevel
from tests.support.seeds import SEED

SPEC = JobSpec(kind="command", argv=("true",))
ANN = Origin("ann", True, "a" * 12, "10.0.0.1")


def old_entry(command, origin=None):
    data = msgpack.encode(command)
    if origin is None:
        return data
    added = msgpack.encode(origin)
    return b"\xdd" + ((data[0] & 15) + 2).to_bytes(4) + data[1:] + added + b"\xcd" + len(added).to_bytes(2)


class Log:
    """A cluster with one host, whose log is written by a release; None stands for today's."""

    def __init__(self, release, agent):
        self.machine, self.release, self.lives = ClusterStateMachine(), release, 0
        self.facts = HostFacts(2, 2, 1 << 30, 0, f"{release_name(agent)}.0", "3.11", "h1")
        if release and 4 <= release < 7:
            self.do(RaiseFeatureLevel(release, (), 1.0))
        self.do(c.AddHost("", "h1", (), {}, 0, 0, 0, 1.0))
        self.restart_agent()

    def do(self, command):
        if self.release and self.release >= 7:
            return self.machine.apply(msgpack.encode([release_name(self.release), command, None]), 1)
        return self.machine.apply(old_entry(command) if self.release else c.encode(command), 1)

    def restart_agent(self):
        self.lives += 1
        self.do(c.HostUp("h1", str(self.lives), self.facts, 2.0))

    def assign(self, job=1, attempt=1):
        return bool(self.do(c.AssignTasks(1, "h1", str(self.lives), ((job, 0, attempt),), 2.0)).value.accepted)


@pytest.mark.parametrize(("release", "state"), [(4, "succeeded"), (5, "lost"), (None, "lost")])
def test_a_task_that_loses_its_host_again_and_again_ends_as_it_did(release, state):
    log = Log(release, release or RELEASE)
    log.do(c.SubmitJob("", SPEC, 1.0))
    for attempt in range(1, 51):
        log.assign(attempt=attempt)
        log.do(c.HostLost("h1", str(log.lives), "silent", 2.0))
        log.restart_agent()
    log.assign(attempt=51)
    log.do(c.FinishTasks("h1", str(log.lives), (Report(1, 0, 51, "succeeded", 0),), 3.0))
    assert log.machine.state.jobs[1].state() == state


@pytest.mark.parametrize(
    ("release", "agent", "fields", "is_assigned"),
    [
        (6, 1, {}, True),
        (6, 3, {"checkpoint": "ckpt"}, False),
        (6, 4, {"checkpoint": "ckpt"}, True),
        (6, 5, {"keep": True}, False),
        (6, 6, {"keep": True}, True),
        (7, 6, {}, False),
        (7, 7, {}, True),
        (None, RELEASE - 1, {}, False),
        (None, RELEASE, {}, True),
    ],
)
def test_an_agent_gets_the_tasks_that_it_got(release, agent, fields, is_assigned):
    log = Log(release, agent)
    log.do(c.SubmitJob("", replace(SPEC, **fields), 1.0))
    assert log.assign() == is_assigned


@pytest.mark.parametrize(
    ("agent", "changes", "is_taken"),
    [(3, {"timeout_s": 9}, False), (4, {"timeout_s": 9}, True), (5, {"keep": True}, False), (6, {"keep": True}, True)],
)
def test_a_running_job_takes_the_changes_that_it_took(agent, changes, is_taken):
    log = Log(6, agent)
    log.do(c.SubmitJob("", SPEC, 1.0))
    assert log.assign()
    assert isinstance(log.do(c.SetJobs("", (1,), 3.0, changes=JobChanges(**changes))), c.Applied) == is_taken


@pytest.mark.parametrize(("release", "is_taken"), [(7, True), (None, False)])
def test_a_job_on_an_agent_of_0_7_is_changed_only_in_a_log_of_that_release(release, is_taken):
    log = Log(7, 7)
    log.do(c.SubmitJob("", SPEC, 1.0))
    assert log.assign()
    log.release = release
    assert isinstance(log.do(c.SetJobs("", (1,), 3.0, changes=JobChanges(timeout_s=9))), c.Applied) == is_taken


def test_the_first_entry_of_this_release_ends_the_old_rules_for_good():
    log = Log(4, 4)
    log.release = None
    log.do(c.SubmitJob("", SPEC, 1.0))
    restored = ClusterStateMachine()
    restored.restore(log.machine.snapshot())
    assert not restored.state.replays_before(RELEASE)


def test_an_entry_that_names_an_earlier_release_has_its_rules_and_keeps_its_form():
    machine, words = ClusterStateMachine(), replace(SPEC, argv=("/bin/sh", "-c", "a line, before 0.7"))
    machine.apply(msgpack.encode(["0.7", c.SubmitJob("", words, 1.0), ANN]), 1)

    assert (machine.state.replays_before(7), machine.state.replays_before(8)) == (False, True)
    assert machine.state.jobs[1].spec.argv == words.argv
    assert [entry.person for entry in machine.state.audit] == ["ann"]
    assert machine.apply(msgpack.encode(["0.7", ["job.submit", "malformed"], None]), 2).code == "bad_command"
    with pytest.raises(UnknownLogCommand, match=r"job\.unheard_of"):
        machine.apply(msgpack.encode(["0.7", ["job.unheard_of"], None]), 3)


def test_an_entry_of_a_later_release_stops_the_master():
    later = release_name(RELEASE + 1)
    with pytest.raises(UnknownLogCommand, match=later):
        ClusterStateMachine().apply(msgpack.encode([later, c.SubmitJob("", SPEC, 1.0), None]), 1)


def test_an_old_origin_is_audited_and_a_damaged_one_raises_nothing():
    machine, rng = ClusterStateMachine(), random.Random(SEED)
    whole = old_entry(c.SubmitJob("", SPEC, 1.0), ANN)
    machine.apply(whole, 1)
    assert [entry.person for entry in machine.state.audit] == ["ann"]
    origin_at = whole.index(msgpack.encode(ANN))
    for _ in range(1000):
        data = bytearray(whole[: rng.choice([len(whole), rng.randrange(origin_at + 1, len(whole))])])
        data[rng.randrange(origin_at, len(data))] = rng.randrange(256)
        assert isinstance(machine.apply(bytes(data), 1), c.Applied | c.LogCommandRejected)
