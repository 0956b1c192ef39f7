"""Removes old output and leftover files from this host, by age, size and tag.

```
output/JOB/tags     the tags of a job, if any of them has a retention time
output/gone         jobs of which output was removed, and why
```
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import shutil
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from depalma.agent.core.events import LocalAttempt
from depalma.agent.directory.agent_directory import OutputFiles, remove_recursively
from depalma.agent.leftovers import leftover_files
from depalma.agent.pace import until_wakeup_s
from depalma.model.text.amounts import size_text

log = logging.getLogger(__name__)

#: Of all that is kept of an attempt.
ENDINGS = (".out", ".err", ".order", ".curves", leftover_files.ENDING)
_DAY_S = 86_400.0
_SWEEP_S = 60.0
#: Sweeping takes at most this share of the time.
_SWEEP_SHARE = 0.01
#: A directory without output is removed when it has not changed for so long: a task may be about to write there.
_IDLE_S = 3600.0
#: After so many files there is a pause, which lets the event loop of the agent run.
_AT_ONCE, _PAUSE_S = 200, 0.002
#: Leftover files make room when the disk has less room than this, or than a twentieth of a small one.
_SPARE_BYTES = 1024**3
#: Younger output stays even on a full disk: its end may be on its way to the masters, or somebody follows it.
_FRESH_S = 60.0
#: A task's files are offered to its user when it ends. For so long they stay whatever their size, if the disk has room.
_OFFERED_S = 600.0
#: Jobs that are remembered after their output was removed.
_REMEMBERED = 10_000
_gone = msgspec.json.Decoder(dict[int, str])
_tags = msgspec.json.Decoder(list[str])


class _Directory(NamedTuple):
    """The output of a job here."""

    until: float  #: when its newest file becomes too old
    path: Path
    size_bytes: int


class _LeftFiles(NamedTuple):
    """The files that one attempt has left."""

    until: float  #: when they become too old
    path: Path
    unnamed_bytes: int  #: of those that the job has not named as outputs
    is_fresh: bool


class OutputRetention:
    """Keeps the directory `output` within its limits of age and size.

    `days_of_tag` has the retention times of tags, which take the place of `keep_days` for jobs with those tags.
    """

    def __init__(
        self, output: OutputFiles, keep_days: float, keep_bytes: int, days_of_tag: Mapping[str, float]
    ) -> None:
        self._output = output
        self._keep_days = keep_days
        self._keep_bytes = keep_bytes
        self._days_of_tag = dict(days_of_tag)
        self._noted: dict[int, None] = {}  #: the latest jobs whose tags have been written down, as an ordered set
        self._file = output.root / "gone"
        with contextlib.suppress(OSError, msgspec.MsgspecError):
            output.gone.update(_gone.decode(self._file.read_bytes()))

    async def watch(self, kept_bytes: Callable[[], int]) -> None:
        """Removes old output periodically, and sooner if `kept_bytes`, the size of leftover files, grows fast."""
        while True:
            begin_s, due_bytes = time.monotonic(), kept_bytes() + min(_SPARE_BYTES, self._keep_bytes) // 4
            try:
                await asyncio.to_thread(self.sweep)
            except OSError as error:
                log.warning("old output cannot be removed: %s", error)
            due_s = begin_s + max(_SWEEP_S, (time.monotonic() - begin_s) / _SWEEP_SHARE)
            while True:
                await asyncio.sleep(until_wakeup_s())
                if time.monotonic() >= due_s or kept_bytes() > due_bytes:
                    break

    def noted(self, attempts: tuple[LocalAttempt, ...]) -> tuple[LocalAttempt, ...]:
        """Writes down those tags of the attempts' jobs that have a retention time, and returns `attempts` as is."""
        if self._days_of_tag:
            for attempt in attempts:
                if attempt.job.spec.tags and attempt.job.id not in self._noted:
                    self._note(attempt.job.id, attempt.job.spec.tags)
        return attempts

    def _note(self, job: int, tags: tuple[str, ...]) -> None:
        """Writes those tags of a job that have a retention time beside its output, where later sweeps read them."""
        self._noted[job] = None
        while len(self._noted) > _REMEMBERED:
            del self._noted[next(iter(self._noted))]
        some = [tag for tag in tags if tag in self._days_of_tag]
        directory = self._output.root / str(job)
        try:
            if some:
                directory.mkdir(mode=0o700, exist_ok=True)
                (directory / "tags").write_bytes(msgspec.json.encode(some))
        except OSError as error:
            log.warning("the tags of job %d cannot be noted, its output is kept as any other: %s", job, error)

    def sweep(self) -> int:
        """Removes output and leftover files that are too old or too large. Returns the output files removed. Blocks."""
        now = time.time()
        removed = 0
        directories: list[_Directory] = []
        gone: dict[int, str] = {}
        left_directories: list[_LeftFiles] = []
        for path in self._output.root.iterdir():
            if not path.name.isdigit():
                continue
            days, why = self._keeps(path)
            newest, size_bytes, left, old = 0.0, 0, 0, []
            has_files = False
            for entry, status in _files(path):
                if entry.endswith(leftover_files.ENDING):
                    until, is_fresh = status.st_mtime + days * _DAY_S, status.st_mtime > now - _OFFERED_S
                    unnamed_bytes = leftover_files.unnamed_bytes(Path(entry))
                    left_directories.append(_LeftFiles(until, Path(entry), unnamed_bytes, is_fresh))
                    has_files = True
                elif status.st_mtime < now - days * _DAY_S:
                    old.append(entry)
                else:
                    newest, size_bytes, left = max(newest, status.st_mtime), size_bytes + status.st_size, left + 1
            if old:
                removed += _remove(old)
                gone[int(path.name)] = why
            if left:
                directories.append(_Directory(newest + days * _DAY_S, path, size_bytes))
            elif not (old or has_files):
                _drop_idle(path, now)
        self._thin_out(left_directories, self._keep_bytes - sum(directory.size_bytes for directory in directories), now)
        removed += self._make_room(directories, gone)
        self._remember(gone)
        return removed

    def free_disk(self, is_short: Callable[[], bool]) -> None:
        """Removes leftover files and then output while the disk `is_short`, the soonest to expire first (blocks)."""
        found: list[tuple[bool, float, str, int]] = []
        for path in self._output.root.iterdir():
            keep_s = self._keeps(path)[0] * _DAY_S
            for entry, status in _files(path) if path.name.isdigit() else ():
                is_output = not entry.endswith(leftover_files.ENDING)
                if not is_output or status.st_mtime < time.time() - _FRESH_S:
                    found.append((is_output, status.st_mtime + keep_s, entry, int(path.name)))
        found.sort()
        _remove_left_files([Path(entry) for is_output, _, entry, _ in found if not is_output], is_short)
        gone: dict[int, str] = {}
        for is_output, _, entry, job in found:
            if is_output and is_short():
                _remove([entry])
                gone[job] = "the disk of its host was nearly full"
        self._remember(gone)

    def _thin_out(self, directories: list[_LeftFiles], room_bytes: int, now: float) -> None:
        """Removes leftover files that are too old, that exceed `room_bytes`, or for which the disk has no room.

        Files that a job has named as outputs do not count towards `room_bytes`.
        """
        directories = sorted(directories, key=lambda one: (one.unnamed_bytes <= room_bytes, one.until))
        # Fresh files that can never fit will go soon, and must not displace all others before that.
        counted = [one for one in directories if not one.is_fresh or one.unnamed_bytes <= room_bytes]
        too_much = sum(one.unnamed_bytes for one in counted if one.until >= now) - room_bytes
        for directory in directories:
            if directory.until < now:
                remove_recursively(directory.path)
            elif too_much > 0 and not directory.is_fresh:
                too_much -= directory.unnamed_bytes
                leftover_files.remove_unnamed(directory.path)
        _remove_left_files([directory.path for directory in directories], self._is_disk_nearly_full)

    def _is_disk_nearly_full(self) -> bool:
        disk = shutil.disk_usage(self._output.root)
        return disk.free < min(_SPARE_BYTES, disk.total // 20)

    def _keeps(self, path: Path) -> tuple[float, str]:
        """Returns for how many days the output of a job is kept, and the reason that is given when it is removed."""
        tags: list[str] = []
        if self._days_of_tag:
            with contextlib.suppress(OSError, msgspec.MsgspecError):
                tags = _tags.decode((path / "tags").read_bytes())
        days, tag = max(((self._days_of_tag[tag], tag) for tag in tags if tag in self._days_of_tag), default=(0.0, ""))
        if not tag:
            return self._keep_days, f"older than {self._keep_days:g} days"
        return days, f"older than {days:g} days (its job has the tag {tag})"

    def _make_room(self, directories: list[_Directory], gone: dict[int, str]) -> int:
        """Removes output, first of the jobs whose time ends first, until the rest is within the size limit."""
        too_much = sum(directory.size_bytes for directory in directories) - self._keep_bytes
        removed = 0
        for directory in sorted(directories):
            if too_much <= 0:
                break
            gone[int(directory.path.name)] = f"the host keeps {size_text(self._keep_bytes)} of output"
            for entry, status in sorted(_files(directory.path), key=lambda each: each[1].st_mtime):
                too_much -= status.st_size
                removed += _remove([entry])
                if too_much <= 0:
                    break
        return removed

    def _remember(self, gone: dict[int, str]) -> None:
        """Records on disk which jobs have lost output and why, keeping the newest `_REMEMBERED` of them."""
        if not gone:
            return
        known = self._output.gone
        for job, why in gone.items():
            known.pop(job, None)
            known[job] = why
        for job in list(known)[: max(0, len(known) - _REMEMBERED)]:
            del known[job]
        part = self._file.with_suffix(".part")
        part.write_bytes(msgspec.json.encode(known))
        part.rename(self._file)


def _remove_left_files(directories: list[Path], is_short: Callable[[], bool]) -> None:
    """Removes files while the disk `is_short`. Named outputs go only when no attempt has other files left."""
    for remove in (leftover_files.remove_unnamed, remove_recursively):
        for directory in directories:
            if not is_short():
                return
            remove(directory)


def _files(directory: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Yields the output files of a job, with pauses for the rest of the agent."""
    with contextlib.suppress(FileNotFoundError), os.scandir(directory) as entries:
        for place, entry in enumerate(entries, 1):
            if place % _AT_ONCE == 0:
                time.sleep(_PAUSE_S)
            if entry.name.endswith(ENDINGS):
                with contextlib.suppress(FileNotFoundError):
                    yield entry.path, entry.stat(follow_symlinks=False)


def _remove(paths: list[str]) -> int:
    for path in paths:
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            os.unlink(path)
    return len(paths)


def _drop_idle(directory: Path, now: float) -> None:
    """Removes a job's directory that has no output left, unless it has changed lately and a task may write there."""
    with contextlib.suppress(OSError):
        if directory.stat().st_mtime < now - _IDLE_S:
            (directory / "tags").unlink(missing_ok=True)
            directory.rmdir()
