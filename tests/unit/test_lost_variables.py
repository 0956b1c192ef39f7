"""A snapshot without variables is that of the same jobs, which can then neither run nor be copied as they are."""

from __future__ import annotations

from pathlib import Path

from depalma.consensus import recovery
from depalma.consensus.snapshot_format import Header
from depalma.master.backup.secrets_removal import without_variables
from depalma.master.backup.snapshot_inspection import load
from depalma.master.state import commands as c
from depalma.master.state.handlers.validation import spec_problem
from depalma.master.state.invariants import check_invariants
from depalma.master.state.machine import ClusterStateMachine
from depalma.model import JobSpec

ENV = {f"KEY{n}": "hunter2" for n in range(5)}


def test_only_the_names_stay(tmp_path: Path) -> None:
    spec, machine = JobSpec(kind="command", argv=("true",), env=ENV), ClusterStateMachine()
    for command in (c.SubmitJob("", spec, 1.0), c.AddSchedule("", "nightly", spec, "@daily", "UTC", 86400.0, 1.0)):
        assert isinstance(machine.apply(c.encode(command), 1), c.Applied)
    recovery.write_file(tmp_path / "whole", Header(2, 1, 2, "lab", "0.7.0"), machine.snapshot())
    with (tmp_path / "whole").open("rb") as file:
        (tmp_path / "whole").unlink()
        (tmp_path / "saved").write_bytes(without_variables(file).read())

    restored = load(tmp_path / "saved").machine
    check_invariants(restored.state)
    assert b"hunter2" not in b"".join(restored.snapshot())
    for holder in (restored.state.jobs[1], restored.state.schedules["nightly"]):
        assert "(KEY0, KEY1, KEY2 and 2 more)" in spec_problem(holder.spec).message
