"""The state of a running master and Python's collector of garbage."""

from __future__ import annotations

import gc

from depalma.master.daemon import ResidentMachine
from depalma.master.state.commands import Applied, SubmitJob, encode
from depalma.master.state.machine import ClusterStateMachine
from depalma.model import JobSpec


def test_the_garbage_collector_does_not_scan_a_restored_state() -> None:
    """A large state that comes at once would make one long stall of the loop."""
    source = ClusterStateMachine()
    for index in range(1, 501):
        submit = SubmitJob("", JobSpec(kind="command", argv=("true",)), 1.0)
        assert isinstance(source.apply(encode(submit), index), Applied)
    pieces = list(source.snapshot())
    machine = ResidentMachine()

    machine.restore(pieces)
    try:
        looked_at = {id(each) for each in gc.get_objects()}
        assert not [job for job in machine.state.jobs.values() if id(job) in looked_at]
        assert machine.state_hash == source.state_hash
    finally:
        gc.unfreeze()
