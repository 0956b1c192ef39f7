"""Today's code replays the logs of each release to the very state that the release has reached."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
from msgspec import msgpack

from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.snapshot import codec
from depalma.model.machines.releases import release_of
from tests.compat import states
from tests.compat.answers import differences
from tests.compat.packing import CONDITIONS, unpack
from tests.compat.releases import COMMITS, released, stored_by
from tests.support.seeds import SEED

#: Fixed seeds bring every kind of command of every release; those of the run find what these miss.
SEEDS = (*range(4), *range(4 * (SEED + 1), 4 * (SEED + 1) + 2))

pytestmark = [pytest.mark.timeout(400), pytest.mark.parametrize("name", COMMITS)]


def without_wording(outcome: dict[str, Any]) -> dict[str, Any]:
    if "code" in outcome:
        return {"code": outcome["code"]}
    value = outcome["value"]
    if isinstance(value, dict) and "refused" in value:
        return outcome | {"value": value | {"refused": [attempt for attempt, _ in value["refused"]]}}
    return outcome


def contents(snapshot: Iterable[bytes], name: str) -> list[Any]:
    """Returns all that a snapshot of any release holds, in today's form and without its hash."""
    state, _ = codec.decode(snapshot)
    if release_of(name) < 6:
        state.founded_at = 0.0  # These releases do not record it, and neither outcomes nor hashes depend on it.
    return [msgpack.decode(piece) for piece in codec.encode(state, "")]


def test_random_commands_have_the_outcomes_and_states_that_they_had(
    name: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    file = tmp_path / "recorded"
    released(name, tmp_path_factory).run(states.__file__, "random", file, *map(str, SEEDS), folder=tmp_path)

    for seed, rounds in msgpack.decode(file.read_bytes()).items():
        machine = ClusterStateMachine()
        is_wording_hashed = False
        for recorded in rounds:
            for command, expected in recorded["log"]:
                outcome = msgpack.decode(msgpack.encode(machine.apply(command, machine.state.version + 1)))
                assert without_wording(outcome) == without_wording(expected), f"seed {seed}: {msgpack.decode(command)}"
                is_wording_hashed |= machine.state.replays_before(5)
            if not is_wording_hashed:
                assert machine.state_hash == recorded["hash"], f"seed {seed}: masters would differ after an upgrade"
            then, now = contents(recorded["snapshot"], name), contents(machine.snapshot(), name)
            assert list(differences(then, now, f"seed {seed}")) == []


def test_the_stored_logs_give_the_states_that_they_gave(
    name: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    release, file = released(name, tmp_path_factory), tmp_path / "state"
    unpack(stored_by(name), "journal", tmp_path)
    for condition in CONDITIONS:
        log = tmp_path / "raft" / condition
        release.run(states.__file__, "replay", file, shutil.copytree(log, tmp_path / condition), folder=tmp_path)

        then, now = contents(msgpack.decode(file.read_bytes()), name), contents(states.replay(log), name)

        assert list(differences(then, now, condition)) == []
