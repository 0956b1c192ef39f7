"""What releases before 0.7 have said only in sentences becomes fields, and stays so if it is upgraded again."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import HostFacts, Report
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.machines.hosts import HostProblem, Isolation
from depalma.upgrades.agent_reports import upgraded_facts, upgraded_report
from depalma.upgrades.host_sentences import problem_in
from depalma.upgrades.task_sentences import need_in


@pytest.mark.parametrize(
    ("words", "isolation"),
    [
        ("", Isolation()),
        (", people: namespaces", Isolation("namespaces")),
        (
            ", people: accounts, account: root, keys: token ca.key, without accounts: landlock",
            Isolation("accounts", True, ("token", "ca.key"), "landlock"),
        ),
    ],
)
def test_the_limits_of_a_host(words: str, isolation: Isolation) -> None:
    facts = upgraded_facts(HostFacts(1, 1, 1, 0, "0.6.0", "3.11", "h", f"memory: cgroup v2, cpu time: measured{words}"))
    assert (facts.isolation, facts.limit_methods) == (isolation, {"memory": "cgroup v2", "cpu time": "measured"})
    assert upgraded_facts(facts) == facts


@pytest.mark.parametrize(
    ("reason", "problem"),
    [
        ("silent for 3.0 s", None),
        ("unhealthy (disk): it is full", HostProblem("disk", "it is full")),
        ("unhealthy (tasks): x; tried again after 20 s", HostProblem("tasks", "x; tried again after 20 s", 20)),
    ],
)
def test_the_reason_of_a_suspect_host(reason: str, problem: HostProblem | None) -> None:
    assert problem_in(reason) == problem


@pytest.mark.parametrize(
    ("error", "fields"),
    [
        ("exit code 3", {"exception": ""}),
        ("killed by SIGKILL", {"exception": ""}),
        ("exit code 1: KeyError: 'lr'", {"exception": "KeyError: 'lr'"}),
        ("exit code 1; its checkpoint was not committed: no room", {"checkpoint_problem": "no room"}),
        ("processes that it left running were killed: cat", {"directory": DirectoryReport(has_killed_processes=True)}),
        ("HostMismatch: made by Python 3.12, this host runs Python 3.11", {"error_code": "host_mismatch"}),
        ("nosuch: No such file or directory", {}),
    ],
)
def test_the_error_of_an_attempt(error: str, fields: dict[str, Any]) -> None:
    old = Report(1, 0, 1, "failed", error=error, directory=DirectoryReport())
    assert upgraded_report(old) == upgraded_report(upgraded_report(old)) == replace(old, **fields)


@pytest.mark.parametrize(
    ("reason", "need"),
    [
        ("depends on task 4.2, which failed", UnmetNeed("result", 4, 2)),
        ("waited for job 4 to succeed; it failed", UnmetNeed("job", 4)),
        ("waited for task 4.{index} to succeed; it failed", UnmetNeed("same_task", 4)),
        ("waited for task 4.7; there is none", UnmetNeed("absent_task", 4)),
        ("cancelled by ann", None),
    ],
)
def test_the_reason_of_a_cancellation(reason: str, need: UnmetNeed | None) -> None:
    assert need_in(reason) == need
