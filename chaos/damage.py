"""Damages the files of stopped replicas as a bad disk does: flipped bits, zeroed pages, torn writes."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

from depalma.consensus.disk import FileDisk
from depalma.consensus.errors import JournalDamaged, SnapshotDamaged
from depalma.consensus.journal import Journal, read_group
from depalma.consensus.snapshot import SnapshotStore

if TYPE_CHECKING:
    from chaos.trial import Trial

PAGE = 4096


@dataclass(frozen=True, slots=True)
class Damage:
    """A kind of damage. `do(folder, random)` damages the files of a stopped replica and describes that."""

    name: str
    do: Callable[[Path, Random], str]
    #: whether it looks like an interrupted write, which a replica truncates by itself
    torn: bool = False


def segments(directory: Path) -> list[Path]:
    """Returns the journal's files, oldest first."""
    return sorted(directory.glob("journal-*.seg"))


def last_group(data: bytes) -> int:
    """Returns the offset of a segment's last group."""
    offset = begin = 0
    while (group := read_group(data, offset)) is not None:
        begin, offset = offset, group[-1]
    return begin


def _flip(path: Path, position: int, bit: int) -> None:
    data = bytearray(path.read_bytes())
    data[position] ^= 1 << bit
    path.write_bytes(data)


def _before_the_end(directory: Path, random: Random) -> tuple[Path, int]:
    """Returns a random segment and offset in the journal that are not part of its last write."""
    places = [(path, path.stat().st_size) for path in segments(directory)]
    last = places[-1][0]
    places[-1] = (last, last_group(last.read_bytes()))
    path, size = random.choice([place for place in places if place[1] > 0])
    return path, random.randrange(size)


def flip_in_journal(directory: Path, random: Random) -> str:
    """Flips a bit in the journal, but not in its last write."""
    path, position = _before_the_end(directory, random)
    _flip(path, position, random.randrange(8))
    return f"a flipped bit at byte {position} of {path.name}"


def zero_in_journal(directory: Path, random: Random) -> str:
    """Zeroes a page of the journal, but not in its last write."""
    path, position = _before_the_end(directory, random)
    data = path.read_bytes()
    page = position - position % PAGE
    path.write_bytes((data[:page] + bytes(PAGE) + data[page + PAGE :])[: len(data)])
    return f"a page of zeros at byte {page} of {path.name}"


def flip_in_snapshot(directory: Path, random: Random) -> str:
    """Flips a bit in the snapshot."""
    path = max(directory.glob("snapshot-*.snap"))
    position = random.randrange(path.stat().st_size)
    _flip(path, position, random.randrange(8))
    return f"a flipped bit at byte {position} of {path.name}"


def zero_in_snapshot(directory: Path, random: Random) -> str:
    """Zeroes a page of the snapshot."""
    path = max(directory.glob("snapshot-*.snap"))
    data = path.read_bytes()
    page = random.randrange(0, len(data), PAGE)
    path.write_bytes((data[:page] + bytes(PAGE) + data[page + PAGE :])[: len(data)])
    return f"a page of zeros at byte {page} of {path.name}"


def tear_tail(directory: Path, random: Random) -> str:
    """Appends a part of a group, like an interrupted write that was never acknowledged."""
    path = segments(directory)[-1]
    data = path.read_bytes()
    begin = last_group(data)
    found = read_group(data, begin)
    assert found is not None
    group = data[begin : found[-1]]
    keep = random.randrange(1, len(group))
    with path.open("r+b") as file:
        file.seek(found[-1])  # reserved space may follow
        file.write(group[:keep])
    return f"{keep} bytes of an unfinished write at the end of {path.name}"


DAMAGES = {
    damage.name: damage
    for damage in (
        Damage("a flipped bit in the journal", flip_in_journal),
        Damage("a torn tail", tear_tail, torn=True),
        Damage("a flipped bit in the snapshot", flip_in_snapshot),
        Damage("a zeroed page in the journal", zero_in_journal),
        Damage("a zeroed page in the snapshot", zero_in_snapshot),
    )
}


def judge_flips(trial: Trial, directory: Path, flips: int) -> None:
    """Flips single bits in copies of a stopped replica's files, and checks that each copy is refused.

    A flip in the last write looks like an interrupted write, which the replica truncates; these are counted separately.
    """
    found = cut = 0
    copy = trial.directory / "flipped"
    shutil.copytree(directory, copy)
    trial.require(not _detects(copy), "undamaged files are refused")
    shutil.rmtree(copy)
    for _ in range(flips):
        shutil.copytree(directory, copy)
        files = [*segments(copy), max(copy.glob("snapshot-*.snap"), default=segments(copy)[0])]
        path = trial.random.choice(files)
        position = trial.random.randrange(len(path.read_bytes().rstrip(b"\0")))
        is_last = path == segments(copy)[-1] and position >= last_group(path.read_bytes())
        _flip(path, position, trial.random.randrange(8))
        detected = _detects(copy)
        found += detected
        cut += is_last and not detected
        trial.require(detected or is_last, f"a flipped bit at byte {position} of {path.name} was not noticed")
        shutil.rmtree(copy)
    trial.note(f"{flips} flipped bits: {found} detected, {cut} in the last write, which was cut")
    trial.expect_many("flipped bits that were noticed", found + cut, flips)


def _detects(directory: Path) -> bool:
    """Returns whether a replica refuses to open these files."""
    disk = FileDisk(directory)
    disk.open()
    journal = Journal(disk, segment_bytes=1 << 24)
    try:
        SnapshotStore(disk).open()
        journal.open()
    except JournalDamaged, SnapshotDamaged:
        return True
    else:
        return False
    finally:
        journal.close()
        disk.close()
