"""The part of `test_states.py` that runs in a release, with that release's own state machine and fuzzer.

python states.py random FILE SEED...    writes what random commands have done
python states.py replay FILE DIRECTORY  writes the state that the log in a master's directory `raft` gives
"""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from importlib import import_module
from itertools import islice
from pathlib import Path
from typing import Any

from msgspec import msgpack

from depalma import master
from depalma.consensus import recovery
from tests.unit.state.conftest import Bench, Fuzzer

# Up to 0.6, `master` was one file, and the state lay beside it.
commands = import_module("depalma.master.state.commands" if hasattr(master, "__path__") else "depalma.state.commands")

#: A run has this many rounds of this many commands. A snapshot is taken after each round.
ROUNDS, COMMANDS = 4, 200


def record(seed: int) -> list[dict[str, Any]]:
    """Returns the rounds of a run: each has its commands with their outcomes, and the state at its end."""
    bench = Bench()
    fuzzer, machine = Fuzzer(bench, random.Random(seed)), bench.machine
    stream = commands_of(fuzzer, seed)
    rounds = []
    for _ in range(ROUNDS):
        log = []
        for command in islice(stream, COMMANDS):
            if can_be_in_a_log(command):
                log.append((command, machine.apply(command, machine.state.version + 1)))
        rounds.append({"log": log, "snapshot": list(machine.snapshot()), "hash": machine.state_hash})
    return rounds


def commands_of(fuzzer: Fuzzer, seed: int) -> Iterator[bytes]:
    """Yields commands. Odd seeds start at the release's own feature level, which its fuzzer may not reach."""
    if seed % 2 and hasattr(commands, "RaiseFeatureLevel"):
        from depalma.model.features import CURRENT_LEVEL

        yield commands.encode(commands.RaiseFeatureLevel(CURRENT_LEVEL, (), fuzzer.bench.now))
    while True:
        yield commands.encode(fuzzer.step())


def can_be_in_a_log(command: bytes) -> bool:
    """Returns False for the things that no leader proposes, and that later releases apply differently."""
    kind, *fields = msgpack.decode(command)
    if kind == "cluster.raise_level":
        from depalma.model.features import CURRENT_LEVEL  # only releases with this command have the module

        return not isinstance(fields[0], int) or fields[0] <= CURRENT_LEVEL
    if kind == "code.add":
        return fields[2] in ("module", "folder")  # The API has proposed every other kind as `code.append`.
    if kind in ("job.submit", "job.submit_graph", "schedule.add"):
        # An empty state gives the API's verdict. Before 0.4 the state repeated the API's search for cycles, and
        # before 0.6 its refusal of files from a job that need not succeed.
        message = getattr(Bench().machine.apply(command, 1), "message", "")
        return "a cycle" not in message and "only where the whole job has to succeed" not in message
    return True


def replay(directory: Path) -> list[bytes]:
    """Returns the snapshot of the state that the whole log in a directory gives."""
    machine = Bench().machine
    with recovery.locked(directory) as disk:
        recovery.read_directory(disk, machine)
    return list(machine.snapshot())


def main(action: str, file: str, *arguments: str) -> None:
    made = {seed: record(int(seed)) for seed in arguments} if action == "random" else replay(Path(*arguments))
    Path(file).write_bytes(msgpack.encode(made))


if __name__ == "__main__":
    main(*sys.argv[1:])
