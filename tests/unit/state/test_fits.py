"""What `why` says of a host agrees with what the dispatcher does and the state accepts."""

from __future__ import annotations

from random import Random

import pytest

from depalma.master.state import commands as c
from depalma.master.state.queries.never_starts import never_warning
from depalma.master.state.queries.obstacles import obstacles
from depalma.master.state.queries.placement_reasons import explain
from depalma.master.state.queries.verdict import verdict_of
from depalma.master.state.steps import at_once
from depalma.model.machines.hosts import NO_SEAL, Isolation
from tests.support.random_policy import some_cards, some_needs
from tests.support.seeds import SEED
from tests.unit.state.conftest import facts
from tests.unit.state.reuse_makers import comparison

FUNCTION = {"kind": "function", "argv": (), "function": "m:f"}


def groups_of(bench, job):
    """Returns the id of each host's obstacle."""
    return {host.name: group.id for group in at_once(obstacles(bench.state, job.request, {})) for host in group.hosts}


def add_random_host(bench, rng, name):
    groups, labels = rng.choice([(), ("g",)]), rng.choice([{}, {"os": "x"}, {"a": "b"}])
    resources = rng.choice([{}, {"licence": 2, "tape": 1}])
    bench.ok(c.AddHost("", name, groups, labels, 0, rng.choice([1, 2, 4]), 0, bench.now, resources=resources))
    isolation, life = Isolation(cannot_seal=rng.random() < 0.3), f"{name}-1"
    bench.ok(c.HostUp(name, life, facts(memory_bytes=rng.choice([2, 8]) << 30, isolation=isolation), bench.now))
    bench.ok(c.NoteCards(name, life, some_cards(rng), bench.now))
    if rng.random() < 0.3:
        away = c.DrainHost("", name, None, bench.now), c.HostSuspect(name, life, "silent", bench.now)
        bench.ok(rng.choice(away))


@pytest.mark.parametrize("seed", range(SEED, SEED + 4))
def test_a_host_is_called_free_exactly_if_the_dispatcher_would_use_it(bench, seed):
    rng = Random(seed)
    for number in range(5):
        add_random_host(bench, rng, f"h{number}")
    for _ in range(40):
        job = bench.submit(**some_needs(rng) | {"limits": None, "preempt": False}, reuse=rng.random() < 0.3)
        if job.awaits_keys:
            bench.ok(comparison(bench, job))
        used = {name for name in bench.state.hosts if bench.plan(hosts=[name])}

        assert {name for name, group in groups_of(bench, job).items() if group == "free"} == used
        lines = explain(bench.state, job)
        assert {line[:2] for line in lines if line.startswith("h") and ": fits, " in line and " free" in line} >= used
        assert not (used and never_warning(bench.state, job))
        assert ("can start now" in at_once(verdict_of(bench.state, job, {})).line) == bool(used)

        if rng.random() < 0.7 or not bench.dispatch():  # Some tasks stay, so that the hosts fill up.
            bench.cancel(job.id)


def test_the_dispatcher_passes_by_a_host_that_cannot_seal(bench):
    bench.host("h1", priority=9)
    bench.ok(c.HostUp("h1", "h1-1", facts(isolation=Isolation(cannot_seal=True)), bench.now))
    bench.host("h2")
    job = bench.submit(reuse=True)
    bench.ok(comparison(bench, job))
    assert f"h1: {NO_SEAL}" in explain(bench.state, job)
    assert bench.dispatch() == [("h2", (job.id, 0, 1))]


def test_a_host_with_another_python_is_grouped_by_that(bench):
    bench.host("h1")
    bench.host("h2")
    bench.lose("h2")
    job = bench.submit(**FUNCTION, python="3.14")
    assert "h2: runs Python 3.11, the job needs 3.14" in explain(bench.state, job)
    assert groups_of(bench, job) == {"h1": "python", "h2": "python"}


def test_the_gpu_of_a_jobs_own_idle_worker_is_not_taken(bench):
    bench.host(gpus=1)
    job = bench.submit(2, **FUNCTION, keep_state=True, gpus=1)
    bench.dispatch()
    bench.finish((job.id, 0, 1))
    assert groups_of(bench, job) == {"h1": "free"}
    assert bench.dispatch() == [("h1", (job.id, 1, 1))]


def test_a_job_does_not_wait_for_a_new_host_of_another_group(bench):
    bench.ok(c.AddHost("", "h1", (), {}, 0, 0, 0, bench.now))
    bench.host("h2", groups=("g",))
    bench.lose("h2")
    verdict = at_once(verdict_of(bench.state, bench.submit(group="g"), {}))
    assert verdict.line == "Job 1 waits for a host: h2 is lost (silent)."
