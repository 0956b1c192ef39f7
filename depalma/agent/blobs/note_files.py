"""The notes that say which blobs of this host are committed checkpoints: one file for each blob, named like it.

A note of a task's newest version can also be here without its blob, since the masters may still have that.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterator
from pathlib import Path

import msgspec

from depalma.common.blob_files.chunked_files import manifest_path
from depalma.common.files.durable import replace_file, sync_to_disk
from depalma.model.data.checkpoints import CommitNote, highest_of_each_task
from depalma.model.data.digests import is_chunked

log = logging.getLogger(__name__)

#: Many tasks can commit the same bytes, such as the members of a gang with an empty directory.
_MOST_OF_ONE_BLOB = 2_000
#: The newest checkpoints of so many tasks are evicted late.
_MOST_TASKS = 1_000
_EVICTED, _MOST_EVICTED = ".evicted", 1_000


class NoteFiles:
    """A blob in `by_digest` is synced to disk. `cache` is the directory of the blobs."""

    def __init__(self, cache: Path) -> None:
        self._cache = cache
        self._directory = cache.with_name("commits")
        self.by_digest: dict[str, list[CommitNote]] = {}
        self._evicted: dict[str, list[CommitNote]] = {}  #: the notes whose blobs are not on this host, by digest
        self._writing = asyncio.Lock()
        for file in self._directory.glob("*"):
            self._load(file)

    def _load(self, file: Path) -> None:
        """Loads a file of notes at the start. It deletes temporary files, and ordinary notes whose blob is gone."""
        try:
            if file.suffix == _EVICTED or (not file.suffix and (self._cache / file.name).exists()):
                notes = self._evicted if file.suffix else self.by_digest
                notes[file.stem] = msgspec.json.decode(file.read_bytes(), type=list[CommitNote])
            else:
                file.unlink()
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warning("the note %s cannot be read, so a restore would not find its checkpoint: %s", file, error)

    def __iter__(self) -> Iterator[CommitNote]:
        return (note for notes in self.by_digest.values() for note in notes)

    async def add(self, note: CommitNote) -> None:
        """Writes a commit note to disk, after syncing its blob if that is on this host.

        The caller pins the blob. Errors: OSError.
        """
        has_blob = (self._cache / note.digest).exists()
        if has_blob and note.digest not in self.by_digest:
            await asyncio.to_thread(self._sync_blob, note.digest)
        by_digest, ending = (self.by_digest, "") if has_blob else (self._evicted, _EVICTED)
        async with self._writing:
            known = by_digest.get(note.digest, [])
            if note not in known:
                notes = [*known, note]
                if len(notes) > _MOST_OF_ONE_BLOB:
                    del notes[1]  # The first is of the task that has made these bytes.
                await asyncio.to_thread(self._write, note.digest + ending, notes)
                by_digest[note.digest] = notes
                self._forget_superseded(note)
                self._limit_evicted()

    def _forget_superseded(self, newest: CommitNote) -> None:
        """Forgets the notes of evicted blobs that a task's `newest` commit has made obsolete.

        The version before the newest one stays, since another member of a gang may lack the newest.
        """
        for digest, notes in list(self._evicted.items()):
            if all(note.owner == newest.owner and note.version < newest.version - 1 for note in notes):
                self._forget_evicted(digest)

    def _limit_evicted(self) -> None:
        """Forgets the oldest commit notes whose blob was evicted, if there are more than `_MOST_EVICTED` such blobs."""
        if len(self._evicted) > _MOST_EVICTED:
            self._forget_evicted(min(self._evicted, key=lambda digest: self._evicted[digest][-1].committed_at))

    def _forget_evicted(self, digest: str) -> None:
        del self._evicted[digest]
        with contextlib.suppress(OSError):
            (self._directory / f"{digest}{_EVICTED}").unlink()

    def _sync_blob(self, digest: str) -> None:
        sync_to_disk(self._cache / digest)
        if is_chunked(digest):
            sync_to_disk(manifest_path(self._cache / digest))
        sync_to_disk(self._cache)

    def _write(self, name: str, notes: list[CommitNote]) -> None:
        if not self._directory.exists():
            self._directory.mkdir(mode=0o700)
            for parent in self._directory.parents[:2]:
                sync_to_disk(parent)
        replace_file(self._directory / name, msgspec.json.encode(notes))
        sync_to_disk(self._directory)

    def keep_beyond_blob(self, digest: str) -> None:
        """Keeps the notes of a blob that is about to be evicted. Beyond `_MOST_EVICTED`, the oldest such notes go."""
        with contextlib.suppress(OSError):
            (self._directory / digest).rename(self._directory / f"{digest}{_EVICTED}")
            self._evicted[digest] = self.by_digest.pop(digest)
            self._limit_evicted()

    def of_evicted(self) -> list[CommitNote]:
        """Returns the notes that are here without their blobs."""
        return [note for notes in self._evicted.values() for note in notes]

    def remove(self, digest: str) -> None:
        """Forgets a blob that is gone."""
        if self.by_digest.pop(digest, None):
            with contextlib.suppress(OSError):  # The next start tries again.
                (self._directory / digest).unlink()

    def newest(self) -> set[str]:
        """Returns the blob with the highest version of each task, for the tasks that have committed last."""
        highest = highest_of_each_task(self)
        return {note.digest for note in sorted(highest, key=lambda note: -note.committed_at)[:_MOST_TASKS]}
