"""Replicas that pause in every command, while they crash, fall behind, and take and install snapshots."""

from __future__ import annotations

from random import Random

import pytest

from depalma.consensus import applier
from depalma.testing import Ledger, SimCluster


class PausingLedger(Ledger):
    """Fails if anything happens to it in the middle of a command, but a restore that ends the command."""

    applying = 0

    def apply_in_steps(self, command: bytes, index: int):
        assert not self.applying
        self.applying = index
        for _ in range(int(command.split()[0])):
            yield
            assert self.applying == index
        self.applying = 0
        return self.apply(command, index)

    def snapshot(self):
        assert not self.applying
        return super().snapshot()

    def restore(self, pieces) -> None:
        self.applying = 0
        super().restore(pieces)


@pytest.mark.parametrize("seed", range(5))
def test_every_answer_is_right_and_all_replicas_end_alike(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applier, "SLICE_S", -1.0)
    rng, answers = Random(seed), {}
    cluster = SimCluster(
        PausingLedger, seed=seed, state_hash=Ledger.state_hash, snapshot_every_entries=3, keep_entries=1
    )
    cluster.start()
    for _ in range(10):
        victim = rng.choice(cluster.names)
        fault, repair = rng.choice([(cluster.crash, cluster.restart), (cluster.freeze, cluster.thaw)])
        for step in range(12):
            leader = cluster.wait_for_leader()
            for _ in range(rng.randint(1, 3)):
                command = b"%d steps, number %d" % (rng.choice([0, 3, 100]), len(answers))
                answers[command] = cluster.propose(leader, command)
            cluster.run_for(rng.uniform(0, 0.05))
            if step == 3:
                fault(victim)
        repair(victim)
    cluster.run_for(5.0)

    cluster.ensure_same()
    entries = cluster.nodes["m1"].machine.entries
    acknowledged = {command: answer.value for command, answer in answers.items() if answer.value}
    assert len(acknowledged) > 50
    assert all(entries[index - 1] == command for command, index in acknowledged.items())
