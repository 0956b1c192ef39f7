"""Trees of calls that skip the log, while hosts, connections, pilots and the program itself fail."""

from __future__ import annotations

from functools import partial

import pytest

from depalma.client.direct.plan import Plan
from depalma.client.direct.records import Call, Value
from tests.support.seeds import SEED
from tests.support.sim_programs import LARGE_BYTES, World


def run_program(seed: int, plan: type[Plan] = Plan, *, has_faults: bool = True) -> World:
    """Runs a random graph, and checks every value, that all calls end, and that nothing remains."""
    world = World(seed, plan)
    random, plan_ = world.random, world.plan
    attachment = Value(0, LARGE_BYTES, b"7")
    calls: list[Call] = []
    expected: dict[Value, int | None] = {attachment: 7}  #: None = it has to fail
    may_fail: set[Value] = set()
    at_s, durations = 0.0, random.choice([(0.001,), (0.001, 0.02), (0.001, 0.001, 0.5), (0.3, 4.0)])
    for key in range(1, random.randint(5, 80)):
        sources = tuple(dict.fromkeys(random.choices(calls[-8:], k=random.choice([0, 1, 1, 2, 3])) if calls else ()))
        call = Call(key, pickled=bytes(random.choice([0, 0, 2000])), sources=sources, future=key)
        call.lane = world.lanes[random.random() < 0.15]
        call.attachments = {attachment: "digest"} if random.random() < 0.2 else {}
        ending = random.choices(["succeeded", "failed", "crashes"], [100, 1, 1])[0]
        world.calls[key] = random.choice(durations), random.random() < 0.5, ending
        given = [expected[one] for one in (*sources, *call.attachments)]
        expected[call] = key + sum(filter(None, given)) if ending == "succeeded" and None not in given else None
        at_s += random.choice([0, 0, 0, 0.01, 0.5])
        world.after(at_s, partial(world.in_program, partial(plan_.start, call)))
        if random.random() < 0.02:
            world.after(at_s + random.random(), partial(world.in_program, partial(plan_.cancel, call)))
            may_fail.add(call)
        elif may_fail.intersection(sources):
            may_fail.add(call)
        calls.append(call)
    kept = [call for call in calls if random.random() < 0.3]
    for call in set(calls) - set(kept):
        world.after(at_s + call.key / 1000, partial(world.in_program, partial(plan_.release, call)))
    for _ in range(random.randint(1, 8) if has_faults else 0):
        world.after(random.uniform(0, at_s + 3), world.fault)
    world.run(2000, lambda: len(world.endings) == len(calls))
    assert len(world.endings) == len(calls), "calls hang"
    has_succeeded = {key: isinstance(end, tuple) and end[1].state == "succeeded" for key, end in world.endings.items()}
    for call in calls:
        assert has_succeeded[call.key] == (expected[call] is not None) or (call in may_fail and expected[call])
    if has_faults:
        world.fault()
    wanted = [call for call in kept if has_succeeded[call.key]]
    for call in wanted:
        world.in_program(partial(plan_.locate, call, call))
    world.run(4000, lambda: len(world.read) == len(wanted))
    assert len(world.read) == len(wanted), "a reader hangs"
    for call in wanted:
        value = world.read[call.key]
        assert value == expected[call] or (call in may_fail and not isinstance(value, int))
    for value in (*kept, attachment):
        world.in_program(partial(plan_.release, value))
    world.run(world.now + 45)
    assert not any(connection.values for connection in world.connections.values()), "values remain"
    assert (plan_.lanes, plan_.pilots, [host.pilots for host in world.hosts if host.pilots]) == ({}, {}, [])
    return world


@pytest.fixture(autouse=True)
def _short_histories(monkeypatch) -> None:
    monkeypatch.setattr("depalma.client.direct.plan.HISTORY_BYTES", 8000 - 2 * LARGE_BYTES)


@pytest.mark.parametrize("batch", [0, *(pytest.param(batch, marks=pytest.mark.long) for batch in range(1, 10))])
def test_results_are_right_tries_never_overlap_and_nothing_remains(batch: int) -> None:
    for seed in range(150):
        seed += SEED * 10_000 + batch * 150
        try:
            run_program(seed)
        except Exception as error:
            error.add_note(f"repeat it with run_program({seed})")
            raise


def test_without_faults_each_call_runs_at_most_once() -> None:
    for seed in range(SEED, SEED + 30):
        assert set(run_program(seed, has_faults=False).starts.values()) <= {1}


def test_the_simulation_finds_a_client_that_does_not_wait_for_the_log() -> None:
    class Hasty(Plan):
        def _gone(self, pilot, call):
            pilot.ended_s = self.now
            super()._gone(pilot, call)

    def run_many() -> None:
        for seed in range(100):
            run_program(seed, Hasty)

    with pytest.raises(AssertionError, match="runs twice at once"):
        run_many()
