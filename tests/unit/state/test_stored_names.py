"""What the first release stored with decomposed accents holds for today's normalised names."""

from __future__ import annotations

import asyncio

import pytest

from depalma.master.state import commands as c
from depalma.model import JobSpec
from depalma.upgrades.stored_names import as_stored

OLD, NEW = "gru\u0308n", "gr\u00fcn"


@pytest.mark.parametrize(
    ("stored", "asked", "running"),
    [
        (c.SetLimit("", "tag", OLD, 1, 1.0), {"tags": (NEW,)}, 1),
        (c.SetLimit("", "user", OLD, 1, 1.0), {"user": NEW}, 1),
        (c.SetQuota("", "tag", OLD, {"slots": 1.0}, 1.0), {"limits": {NEW: 5}}, 1),
        (c.SetHost("", "h1", 1.0, labels={"raum": OLD}), {"labels": (f"raum={NEW}", f"raum in a,{NEW}")}, 2),
        (c.SetHost("", "h1", 1.0, labels={"raum": OLD}), {"labels": (f"raum!={NEW}",)}, 0),
    ],
)
def test_it_applies_to_new_jobs(bench, stored, asked, running):
    bench.host("h1", slots=2)
    bench.ok(stored)
    bench.ok(
        asyncio.run(
            as_stored(c.SubmitJob("", JobSpec(kind="command", argv=("true",), count=2, **asked), 2.0), bench.state)
        )
    )
    bench.dispatch()
    assert len(bench.state.jobs[1].running) == running


def test_it_is_changed_and_removed_by_either_spelling(bench):
    bench.ok(c.SetLimit("", "tag", OLD, 1, 1.0))
    for name, limit, expected in ((NEW, 2, {OLD: 2}), (NEW, None, {}), (OLD, 3, {NEW: 3})):
        bench.ok(asyncio.run(as_stored(c.SetLimit("", "tag", name, limit, 2.0), bench.state)))
        assert bench.state.limits.tags == expected
