"""Where environments are installed, and that tasks go only there."""

from __future__ import annotations

from typing import Any

import pytest

from depalma import __version__
from depalma.master.scheduler.candidates import HostOffer
from depalma.master.scheduler.installations import Failure, InstallationPlan, InstallationPlanner, Installer
from depalma.master.scheduler.preemption import preemptions
from depalma.master.state import commands as c
from depalma.master.state.queries.waits import installing_text
from depalma.model import HostFacts, Load, Payload
from depalma.model.jobs import Project
from depalma.model.software.environments import FailureKind, Platform

PROJECT = Project(environment=Payload(digest="e" * 64, size_bytes=9), package_count=84)
KEY = "@" + "e" * 64
INTEL, ARM = Platform("x86_64", "glibc 2.36"), Platform("aarch64", "glibc 2.36")


class Lab:
    """Hosts h1 to h4 with two slots each; h3 has a label."""

    def __init__(self, bench: Any) -> None:
        self.bench = bench
        self.platforms = dict.fromkeys(("h1", "h2", "h3", "h4"), INTEL)
        self.failures: dict[str, Failure] = {}
        for name in self.platforms:
            bench.ok(c.AddHost("", name, (), {"disk": "ssd"} if name == "h3" else {}, 0, 2, 0, bench.now))
            bench.ok(c.HostUp(name, f"{name}-1", HostFacts(2, 2, 1 << 30, 0, __version__, "3.11", name), bench.now))

    def submit(self, count: int = 1, **options: object) -> None:
        self.job = self.bench.submit(count, project=PROJECT, **options)

    def note(self, host: str, ready: tuple[str, ...] = (), installing: tuple[str, ...] = ()) -> None:
        self.bench.ok(c.NoteEnvironments(host, f"{host}-1", ready, installing, self.bench.now))

    def fail(self, host: str, kind: FailureKind) -> None:
        self.failures[host] = Failure(host, self.platforms[host], kind, "why")

    def plan(self, *, has_waited: bool = True) -> InstallationPlan:
        state = self.bench.state
        installers = {name: Installer(each, set(state.hosts[name].installing)) for name, each in self.platforms.items()}
        return InstallationPlanner(state, self.job.queue, installers, self.failures).plan(has_waited=has_waited)


@pytest.fixture
def lab(bench: Any) -> Lab:
    return Lab(bench)


def test_one_host_tries_first_and_then_as_many_as_the_tasks_need(lab: Lab) -> None:
    lab.submit(5)
    assert lab.plan().hosts == ["h1"]
    lab.note("h1", installing=(KEY,))
    assert (lab.plan().hosts, lab.bench.dispatch()) == ([], [])
    assert installing_text(lab.bench.state, lab.job) == "h1 is installing 84 packages"
    lab.note("h1", ready=(KEY,))
    lab.bench.check_snapshot()
    assert lab.plan(has_waited=False).hosts == []
    assert [host for host, _ in lab.bench.dispatch()] == ["h1", "h1"]
    assert lab.plan().hosts == ["h2", "h3"]


def test_a_rebooted_host_gets_no_task_before_it_has_listed_its_environments(lab: Lab) -> None:
    lab.note("h1", ready=(KEY,))
    lab.bench.ok(c.HostUp("h1", "rebooted", lab.bench.state.hosts["h1"].facts, lab.bench.now))
    lab.submit()
    assert lab.bench.dispatch() == []
    lab.bench.ok(c.NoteEnvironments("h1", "rebooted", (KEY,), (), lab.bench.now))
    assert [host for host, _ in lab.bench.dispatch()] == ["h1"]


def test_the_environment_of_a_user_does_not_serve_the_shared_token_under_that_name(lab: Lab) -> None:
    lab.note("h1", ready=(f"ann{KEY}",))
    lab.submit(user="ann")
    assert lab.bench.dispatch() == []


def test_a_job_that_waits_for_an_installation_neither_holds_up_nor_preempts_others(lab: Lab) -> None:
    lab.submit(8, priority=5, preempt=True, cpus=2.0)
    lab.bench.submit(8)
    assert len(lab.bench.dispatch()) == 8
    offers = {name: HostOffer(f"{name}-1", 2, 0, Load()) for name in lab.platforms}
    assert not list(preemptions(lab.bench.state, offers, set(), {}))
    lab.note("h2", ready=(KEY,))
    assert [each.host for each in preemptions(lab.bench.state, offers, set(), {})] == ["h2"]


def test_preferences_choose_the_first_host(lab: Lab) -> None:
    lab.submit(prefer=("disk=ssd",))
    assert lab.plan().hosts == ["h3"]


def test_each_platform_has_a_first_host(lab: Lab) -> None:
    lab.platforms |= {"h3": ARM, "h4": ARM}
    lab.note("h1", ready=(KEY,))
    lab.submit(100)
    assert lab.plan().hosts == ["h2", "h3"]


def test_busy_hosts_follow_one_at_a_time(lab: Lab) -> None:
    lab.bench.submit(8)
    lab.bench.dispatch()
    lab.note("h1", ready=(KEY,))
    lab.submit()
    assert lab.plan().hosts == ["h2"]
    lab.note("h2", installing=(KEY,))
    assert lab.plan().hosts == []


def test_tasks_beyond_a_limit_cause_no_installation(lab: Lab) -> None:
    lab.note("h1", ready=(KEY,))
    lab.submit(100, limits={"licence": 2})
    lab.bench.dispatch()
    assert lab.plan().hosts == []


def test_a_bad_lock_is_tried_once_for_each_platform(lab: Lab) -> None:
    lab.platforms["h4"] = ARM
    lab.submit()
    lab.fail("h1", "lock")
    assert lab.plan() == InstallationPlan(["h4"])
    lab.fail("h4", "lock")
    assert lab.plan() == InstallationPlan(failure=lab.failures["h1"])


@pytest.mark.parametrize(("gang", "tries"), [(0, 4), (6, 2)])
def test_a_job_fails_for_its_hosts_only_when_too_few_are_left(lab: Lab, gang: int, tries: int) -> None:
    lab.submit(6, gang=gang)
    for host in list(lab.platforms)[:tries]:
        assert lab.plan() == InstallationPlan([host])
        lab.fail(host, "host")
    assert lab.plan().failure


def test_another_host_downloads_for_one_without_an_index(lab: Lab) -> None:
    lab.submit(on_host="h4")
    lab.fail("h4", "network")
    assert lab.plan() == InstallationPlan(["h1"])
    lab.note("h1", ready=(KEY,))
    assert lab.plan() == InstallationPlan(["h4"])


def test_nobody_waits_for_a_host_whose_owner_has_returned(lab: Lab) -> None:
    lab.submit()
    lab.note("h1", installing=(KEY,))
    lab.bench.ok(c.NoteOwner("h1", "h1-1", "typing", "suspended", True, lab.bench.now))
    assert lab.plan().hosts == ["h2"]


def test_failed_tasks_use_no_retry_and_can_be_retried_by_hand(lab: Lab) -> None:
    lab.submit(3, retries=5)
    lab.bench.ok(c.FailQueuedTasks((lab.job.id,), "no such package", lab.bench.now))
    assert (lab.job.state(), lab.job.outcome(2).error) == ("failed", "no such package")
    lab.bench.ok(c.RetryJobs("", (lab.job.id,), lab.bench.now))
    lab.note("h2", ready=(KEY,))
    assert len(lab.bench.dispatch()) == 2
