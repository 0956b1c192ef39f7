"""Today's code applies the commands of each release as that release did, so old logs replay and mixed masters agree."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any, get_args

import pytest
from msgspec import msgpack

from depalma.model.features import LEVEL_0_6, Capability, level_of_release
from depalma.state.commands import AnyLogCommand
from depalma.state.machine import ClusterStateMachine
from depalma.state.snapshot import codec
from tests.compat.answers import differences
from tests.compat.releases import COMMITS, RELEASES_IN_TURN, released
from tests.support.seeds import SEED

IN_THE_RELEASE = Path(__file__).with_name("random_commands.py")
#: These seeds are known to bring every kind of command in every release, which seeds of a run might not.
FIXED_SEEDS = range(10)
SEEDS_OF_THE_RUN = range(10 * (SEED + 1), 10 * (SEED + 2))


def without_wording(outcome: dict[str, Any]) -> dict[str, Any]:
    if "code" in outcome:
        return {"code": outcome["code"]}
    value = outcome["value"]
    if isinstance(value, dict) and "refused" in value:
        return outcome | {"value": value | {"refused": [attempt for attempt, _ in value["refused"]]}}
    return outcome


def contents(snapshot: Iterable[bytes], level: int) -> list[Any]:
    """Returns what a snapshot of any release holds, in today's format and without its hash."""
    state, _ = codec.decode(snapshot)
    if level < LEVEL_0_6:
        state.founded_at = 0.0  # These releases do not record it, and neither outcomes nor hashes depend on it.
    return [msgpack.decode(piece) for piece in codec.encode(state, "")]


@pytest.mark.timeout(400)
@pytest.mark.parametrize("name", COMMITS)
def test_outcomes_and_states_are_those_of_the_release(
    name: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    release, level, file = released(name, tmp_path_factory), level_of_release(name), tmp_path / "exchange"
    seeds = [*FIXED_SEEDS, *(SEEDS_OF_THE_RUN if name in RELEASES_IN_TURN else ())]
    release.run(IN_THE_RELEASE, "record", file, *map(str, seeds), folder=tmp_path)
    kinds, states, todays_snapshots = set(), [], []

    for seed, rounds in msgpack.decode(file.read_bytes()).items():
        machine = ClusterStateMachine()
        is_wording_hashed = False
        for recorded in rounds:
            for command, expected in recorded["log"]:
                fields = msgpack.decode(command)
                outcome = msgpack.decode(msgpack.encode(machine.apply(command, machine.state.version + 1)))
                assert without_wording(outcome) == without_wording(expected), f"seed {seed}: {fields}"
                is_wording_hashed |= machine.state.feature_level < Capability.HASH_WITHOUT_WORDING
                if int(seed) in FIXED_SEEDS:
                    kinds.add(fields[0])
            if not is_wording_hashed:
                assert machine.state_hash == recorded["hash"], f"seed {seed}: masters would differ during an upgrade"
            states.append(contents(recorded["snapshot"], level))
            todays_snapshots.append(list(machine.snapshot()))
            assert list(differences(states[-1], contents(todays_snapshots[-1], level), f"seed {seed}")) == []

    # A kind that is missing either claims a release that does not know it, or was not tried.
    assert kinds == {kind.__struct_config__.tag for kind in get_args(AnyLogCommand) if kind.since <= level}

    # An old follower is given the snapshot of a new leader, and a master that goes back finds its own.
    file.write_bytes(msgpack.encode(todays_snapshots))
    release.run(IN_THE_RELEASE, "reread", file, folder=tmp_path)
    assert list(differences(states, [contents(each, level) for each in msgpack.decode(file.read_bytes())])) == []
