"""The plan of a lab's faults follows from its seed, and the ledger finds what is wrong in made-up runs."""

from __future__ import annotations

from itertools import pairwise
from random import Random

import pytest

from chaos.lab.ledger import Ledger, Outage
from chaos.lab.plan import OF_HOSTS, OF_MASTERS, plan
from depalma.model import AttemptView, TaskView


def task(state: str, attempt: int = 1) -> TaskView:
    last = AttemptView(number=attempt, host="h1", state=state, started_at=None, finished_at=None)
    return TaskView(
        id="7.0", job=7, index=0, state=state, attempt=attempt, host="h1", exit_code=0, signal=None, started_at=None,
        finished_at=None, code_index=0, code_digest="", attempts=(last,),
    )  # fmt: skip


def test_a_seed_gives_every_kind_of_fault_and_one_at_a_time() -> None:
    hosts = [f"h{i}" for i in range(30)]
    faults = plan(Random(1), hosts, 3600, 40)
    assert faults == plan(Random(1), hosts, 3600, 40) != plan(Random(2), hosts, 3600, 40)
    assert {fault.kind for fault in faults} == {*OF_HOSTS, *OF_MASTERS}
    for name in (*hosts, "masters"):
        own = [fault for fault in faults if name in (fault.hosts or ["masters"])]
        assert all(one.ends_s < other.begins_s < other.ends_s <= 3600 for one, other in pairwise(own))


@pytest.mark.parametrize(
    ("kind", "line", "is_wrong"),
    [
        ("unplugged", "held 7.0 2 h2 20 1", True),
        ("unplugged", "stop 7.0 1 h1 21", True),
        ("sleeps", "held 7.0 2 h2 20 1", False),
        ("sleeps", "stop 7.0 1 h1 31", False),
        ("sleeps", "stop 7.0 1 h1 33", True),
        ("sleeps", "start 7.0 2 h3 21", True),
    ],
)
def test_only_sleep_excuses_two_attempts_at_once(kind: str, line: str, is_wrong: bool) -> None:
    ledger = Ledger(stuck_s=100, wake_s=2)
    ledger.outages["h1"].append(Outage(kind, 5, 30))
    assert ledger.logged("start 7.0 1 h1 1") == ledger.logged("start 7.0 2 h2 20") == []
    assert bool(ledger.logged(line)) is is_wrong


def test_a_success_needs_an_attempt_that_ran_to_its_end() -> None:
    ledger = Ledger(stuck_s=100, wake_s=2)
    ledger.logged("start 7.0 1 h1 1")
    assert ledger.ended([task("succeeded")], set())
    ledger.logged("stop 7.0 1 h1 2")
    assert not ledger.ended([task("succeeded")], set())


def test_what_does_not_get_on_is_stuck() -> None:
    ledger = Ledger(stuck_s=100, wake_s=2)
    looks = [("queued", 0), ("queued", 101), ("running", 102), ("running", 250), ("running", 253)]
    assert [at_s for state, at_s in looks if ledger.stuck_task(task(state), 50, at_s)] == [101, 253]
    ledger.outages["h1"].append(Outage("unplugged", 0, 200))
    assert [at_s for at_s in (10, 299, 301) if ledger.stuck_hosts({"h1": "lost", "h2": "up"}, at_s)] == [301]
