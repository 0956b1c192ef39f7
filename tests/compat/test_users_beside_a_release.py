"""The audit log is kept by default, and a master of the first release neither stops at it nor goes another way."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from depalma.state import commands as c
from depalma.state.commands.origin import Origin, with_origin
from depalma.state.machine import ClusterStateMachine
from tests.compat.releases import released
from tests.unit.state.kind_examples import SPEC

REPLAY = """
import msgspec, pathlib
from depalma.state.machine import Machine
pieces, commands = msgspec.msgpack.decode(pathlib.Path("log").read_bytes())
machine = Machine()
machine.restore(pieces)
for command in commands:
    machine.apply(command, 1)
print(machine.state_hash, len(machine.state.jobs))
"""


def test_the_first_release_reads_todays_snapshot_and_log(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    commands: list[c.AnyLogCommand] = [
        c.AddHost("", "h1", (), {}, 0, 1, 0, 1.0),
        c.SubmitJob("", SPEC, 1.0),
        c.AddSchedule("", "s", SPEC, "@daily", "UTC", 9.0, 1.0),
        c.CancelJobs("", (1,), 1.0, "ann"),
        c.ForgetJobs((), 1.0),
    ]
    log = [with_origin(c.encode(command), Origin("ann", False, "shared", "10.0.0.1")) for command in commands]
    machine = ClusterStateMachine()
    for _ in range(2):
        pieces = list(machine.snapshot())
        for data in log:
            machine.apply(data, 1)
    (tmp_path / "log").write_bytes(msgspec.msgpack.encode((pieces, log)))

    done = released("0.1", tmp_path_factory).run("-c", REPLAY, folder=tmp_path)

    assert done.stdout.split() == [machine.state_hash, "2"]
