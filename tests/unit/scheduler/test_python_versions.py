"""A function's version of Python is a requirement like a label, as long as some host has it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from depalma.master.state import commands as c
from depalma.master.state.queries.explanation import why
from depalma.model.jobs import Alternative

FUNCTION = {"kind": "function", "argv": (), "function": "m:f"}


@pytest.fixture(autouse=True)
def hosts(bench):
    bench.host("h1", gpus=1, groups=("old",))
    facts = bench.host("h2").facts
    bench.ok(c.HostUp("h2", "h2-2", replace(facts, python="3.13"), bench.tick()))


@pytest.mark.parametrize("options", [{}, {"gpus": 1, "alternatives": (Alternative(),)}])
def test_tasks_wait_for_the_host_with_their_python(bench, options):
    job = bench.submit(8, python="3.13", **FUNCTION, **options)
    assert [host for host, _ in bench.dispatch()] == ["h2", "h2"]
    bench.lose("h2", 2)
    assert bench.dispatch() == []
    assert "h1: runs Python 3.11, the job needs 3.13" in "\n".join(why(bench.state, job))


@pytest.mark.parametrize(
    "options", [{"python": "3.12"}, {"python": "3.13", "group": "old"}, {"python": "3.13", "gpus": 1}]
)
def test_without_such_a_host_they_go_to_one_that_refuses_them(bench, options):
    bench.submit(1, **FUNCTION, **options)
    assert [host for host, _ in bench.dispatch()] == ["h1"]


def test_an_assignment_of_an_older_leader_is_applied_as_it_was(bench):
    job = bench.submit(1, python="3.13", **FUNCTION)
    assert bench.assign((job.id, 0, 1), host="h1").refused == ()
