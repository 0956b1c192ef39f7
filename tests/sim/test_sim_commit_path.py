"""What shortens a commit: the leader sends before it writes, and only the quickest majority is asked at once."""

from __future__ import annotations

import pytest

from depalma.consensus.pacing import BATCH_BYTES, BATCH_S, TICK_S
from tests.sim.calm import Cluster, acknowledged, started


def committed(cluster: Cluster, leader: str, command: bytes) -> float:
    """Returns as soon as the command is answered, with the simulated time that it took."""
    answer = cluster.propose(leader, command)
    while not answer.done:
        cluster.run_for(0.0002)
    assert answer.error is None
    return cluster.clock.monotonic() - answer.asked_at


def in_succession(cluster: Cluster, leader: str, count: int) -> list[float]:
    return [committed(cluster, leader, b"%f" % cluster.clock.monotonic()) for _ in range(count)]


def syncs(cluster: Cluster) -> dict[str, int]:
    return {name: node.core.journal.syncs for name, node in cluster.nodes.items() if node.core}


def with_one_behind(seed: int) -> tuple[Cluster, str, str, str]:
    """Returns a busy cluster, its leader, the follower that has everything, and the one that has not."""
    cluster, leader, *followers = started(seed)
    for _ in range(100):
        in_succession(cluster, leader, 1)
        ends = {name: node.core.engine.last_index for name, node in cluster.nodes.items() if node.core}
        behind, quickest = sorted(followers, key=ends.__getitem__)
        if ends[behind] + 1 < ends[quickest]:
            return cluster, leader, quickest, behind
    raise AssertionError("both followers get every entry at once")


@pytest.mark.parametrize("operation", [0, 1], ids=["write", "sync"])
def test_an_entry_that_the_leader_sent_and_could_not_store_is_not_acknowledged_and_does_no_harm(operation: int) -> None:
    cluster, leader, *_ = started()
    sent: list[bytes] = []
    cluster.on_send = lambda sender, receiver, frame: sent.append(frame)
    cluster.nodes[leader].disk.power_cut_in = operation
    answer = cluster.propose(leader, b"in flight")
    cluster.run_for(0.01)

    assert sum(b"in flight" in frame for frame in sent) == 2
    assert answer.error is not None
    cluster.restart(leader)
    acknowledged(cluster, cluster.wait_for_leader(), b"later")
    cluster.run_for(1.0)
    cluster.ensure_same()


def test_a_follower_acknowledges_nothing_that_it_could_not_store() -> None:
    cluster, leader, one, other = started()
    cluster.crash(other)
    cluster.nodes[one].disk.power_cut_in = 0
    answer = cluster.propose(leader, b"on one disk")
    cluster.run_for(2.0)

    assert answer.error is not None


@pytest.mark.parametrize("seed", range(3))
def test_commands_in_succession_reach_one_follower_in_batches_and_all_in_the_end(seed: int) -> None:
    cluster, leader, one, other = started(seed)
    before = syncs(cluster)
    in_succession(cluster, leader, 200)
    cluster.run_for(3 * TICK_S)

    assert 200 <= sum(syncs(cluster)[name] - before[name] for name in (one, other)) < 280
    cluster.ensure_same()


@pytest.mark.parametrize("seed", range(5))
def test_a_frozen_quickest_follower_delays_one_command_by_a_tick(seed: int) -> None:
    cluster, leader, quickest, _ = with_one_behind(seed)
    cluster.freeze(quickest)
    first, *later = in_succession(cluster, leader, 20)

    assert first < 1.5 * TICK_S
    assert max(later) < TICK_S / 2


@pytest.mark.parametrize("seed", range(10))
def test_the_follower_with_the_longer_log_stands_as_soon_as_either_misses_the_leader(seed: int) -> None:
    cluster, leader, quickest, behind = with_one_behind(seed)
    committed(cluster, leader, b"last")
    cluster.crash(leader, silently=False)
    cluster.run_for(0.01)
    first_due = min(node.core.engine._raft.deadline for node in cluster.nodes.values() if node.core)
    cluster.run_for(first_due - cluster.clock.monotonic() + 0.03)

    machine = cluster.nodes[cluster.leader() or leader].machine
    assert cluster.leader() in (quickest, behind)
    assert machine is not None
    assert b"last" in machine.entries


def test_an_idle_follower_is_woken_by_heartbeats_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, _, one, _ = started()
    ticked: list[str] = []
    monkeypatch.setattr(cluster, "check_node", lambda node: ticked.append(node.name))
    cluster.run_for(9.0)

    assert 95 <= ticked.count(one) <= 105


@pytest.mark.parametrize("seed", range(3))
def test_in_an_endless_row_of_commands_no_follower_is_more_than_two_batches_behind(seed: int) -> None:
    cluster, leader, *followers = started(seed)
    committed_at: dict[int, float] = {}
    most_s = 0.0
    while len(committed_at) < 400:
        in_succession(cluster, leader, 1)
        now = committed_at[cluster.nodes[leader].core.applied_index] = cluster.clock.monotonic()
        for name in followers:
            most_s = max(most_s, now - committed_at.get(cluster.nodes[name].core.applied_index + 1, now))

    assert 2 * TICK_S < most_s < 2 * (BATCH_S + TICK_S)


def test_large_commands_do_not_wait_for_the_time_of_a_batch() -> None:
    cluster, leader, *followers = started()
    committed_at: dict[int, float] = {}
    while len(committed_at) < 100:
        committed(cluster, leader, bytes(BATCH_BYTES))
        now = committed_at[cluster.nodes[leader].core.applied_index] = cluster.clock.monotonic()
        for name in followers:
            assert now - committed_at.get(cluster.nodes[name].core.applied_index + 1, now) < 4 * TICK_S
