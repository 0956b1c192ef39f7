"""The part of `test_random_commands.py` that runs in a release, with that release's own state and fuzzer.

python random_commands.py record FILE SEED...   writes what random commands have done
python random_commands.py reread FILE           restores each snapshot in the file, and writes it anew
"""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

from msgspec import msgpack

from depalma.state import commands
from tests.unit.state.conftest import Bench, Fuzzer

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
    if kind in ("job.submit", "job.submit_graph", "schedule.add"):
        # An empty state gives the API's verdict. Before 0.4 the state repeated the API's search for cycles, and
        # before 0.6 its refusal of files from a job that need not succeed.
        message = getattr(Bench().machine.apply(command, 1), "message", "")
        return "a cycle" not in message and "only where the whole job has to succeed" not in message
    return True


def reread(snapshot: list[bytes]) -> list[bytes]:
    """Returns the snapshot that a master of this release writes after it has restored the given one."""
    machine = Bench().machine
    machine.restore(snapshot)
    return list(machine.snapshot())


def main(action: str, file: str, *seeds: str) -> None:
    if action == "record":
        Path(file).write_bytes(msgpack.encode({seed: record(int(seed)) for seed in seeds}))
    else:
        Path(file).write_bytes(msgpack.encode([reread(each) for each in msgpack.decode(Path(file).read_bytes())]))


if __name__ == "__main__":
    main(*sys.argv[1:])
