"""Both streams of an attempt, read as one."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from depalma.agent.monitor import output_order
from depalma.agent.output.saved_output import SavedOutput

NO_LIMIT = 1 << 30


def write(stem: Path, data: bytes, *, to_stderr: bool) -> None:
    with stem.with_suffix(".err" if to_stderr else ".out").open("ab") as file:
        if to_stderr:
            output_order.before_stderr(str(stem))
        file.write(data)


def write_something(stem: Path, rng: Random) -> bytes:
    """Stderr gets capitals, and stdout small letters."""
    to_stderr = rng.random() < 0.5
    data = bytes(rng.choices(b"ABCD\n" if to_stderr else b"abcd\n", k=rng.randint(1, 9)))
    write(stem, data, to_stderr=to_stderr)
    return data


@pytest.mark.parametrize("seed", range(5))
def test_any_piece_has_the_order_of_writing_and_tells_its_streams_and_line(tmp_path: Path, seed: int) -> None:
    rng, stem, written = Random(seed), tmp_path / "0", b""
    for _ in range(60):
        written += write_something(stem, rng)
        output = SavedOutput(stem, "both", NO_LIMIT, running=rng.random() < 0.5)
        offset, limit = rng.randrange(len(written) + 3), rng.randrange(60)

        data, runs = output.read(offset, limit)

        assert (data, output.size_bytes) == (written[offset : offset + limit], len(written))
        assert output.lines_before(offset, (1, 0, 1)) == written[:offset].count(b"\n")
        for number, length in enumerate(runs):
            stretch, data = data[:length], data[length:]
            assert stretch == (stretch.lower() if number % 2 else stretch.upper())
        assert not data


@pytest.mark.parametrize("seed", range(5))
def test_a_follower_gets_each_byte_once_when_the_output_passes_its_limit(tmp_path: Path, seed: int) -> None:
    rng, stem, written, followed = Random(seed), tmp_path / "0", b"", b""
    for _ in range(60):
        written += write_something(stem, rng)
        followed += SavedOutput(stem, "both", 70, running=True).read(len(followed), 100).data
    ended = SavedOutput(stem, "both", 70, running=False)

    assert len(followed) == 2 * 70
    assert followed + ended.read(len(followed), 1000).data == ended.read(0, 1000).data
    assert sorted(ended.read(0, 1000).data) == sorted(written)


def test_damaged_turns_lose_no_output(tmp_path: Path) -> None:
    rng, stem = Random(1), tmp_path / "0"
    written = b"".join(write_something(stem, rng) for _ in range(30))
    for _ in range(30):
        turns = [output_order.TURN.pack(rng.randrange(1, 99), rng.choice([5, 50, 1 << 63])) for _ in range(9)]
        stem.with_suffix(".order").write_bytes(b"".join(turns)[: rng.randrange(150)])

        assert sorted(SavedOutput(stem, "both", NO_LIMIT, running=False).read(0, 1000).data) == sorted(written)


def test_the_lines_of_a_long_output_are_counted_anew_for_the_next_attempt_on_its_slot(tmp_path: Path) -> None:
    for attempt, line in enumerate([b"123456789\n", b"1234\n"]):
        (tmp_path / "0.out").write_bytes(line * 500_000)
        output = SavedOutput(tmp_path / "0", "stdout", NO_LIMIT, running=True)

        assert output.lines_before(2_400_000, (1, 0, attempt)) == 2_400_000 // len(line)
