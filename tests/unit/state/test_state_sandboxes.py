"""Jobs of personal tokens pass by a host that refuses them. Facts of earlier releases refuse nothing."""

from __future__ import annotations

from typing import Any

import msgspec

from depalma.master.state import commands as c
from depalma.master.state.commands.base import Origin
from depalma.master.state.queries.never_starts import never_warning
from depalma.model import JobSpec
from depalma.model.jobs import Alternative
from depalma.model.machines.hosts import Isolation


def prepare(bench: Any, isolation: Isolation, **fields: Any) -> None:
    """Leaves the host h1, a personal job 1 and the shared token's job 2."""
    facts = msgspec.structs.replace(bench.host().facts, isolation=isolation)
    bench.ok(c.HostUp("h1", "h1-1", facts, bench.tick()))
    submission = c.SubmitJob("", JobSpec(kind="command", argv=("true",), user="ann", **fields), bench.tick())
    for machine in (bench.machine, bench.twin):
        machine.apply(c.encode(submission, Origin("ann", True, "a" * 12, "10.0.0.1")), 1)
    bench.submit(user="ann")


def test_neither_the_dispatcher_nor_the_state_gives_it_a_personal_job(bench: Any) -> None:
    prepare(bench, Isolation("none", refuses_personal_jobs=True), alternatives=(Alternative(cpus=0.5),))
    bench.machine.restore(list(bench.machine.snapshot()))
    assert bench.assign((1, 0, 1)).refused == (((1, 0, 1), "constraint"),)
    assert bench.dispatch() == [("h1", (2, 0, 1))]
    assert "allow_no_sandbox" in never_warning(bench.state, bench.state.jobs[1])


def test_an_assignment_in_an_old_log_stays_accepted(bench: Any) -> None:
    stored = msgspec.msgpack.encode({"method": "none", "is_root": False, "keys": [], "weaker_method": ""})
    prepare(bench, msgspec.msgpack.decode(stored, type=Isolation))
    assert bench.assign((1, 0, 1)).refused == ()
