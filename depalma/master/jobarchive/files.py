"""The file of the archive, or of the history: a connection for writing and one for reading, each with its thread.

Errors of the file never stop the master: a damaged file is set aside and replaced by a new one, and a full disk, or one
that is nearly full, pauses the archive. Both are logged and reported in `problem`.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sqlite3
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from depalma.errors import DepalmaError
from depalma.master.jobarchive.database import Connection, NewerFormat, is_damage

log = logging.getLogger(__name__)

#: Disk space that the archive leaves free for the Raft log: a master that cannot write its log stops.
BALLAST_BYTES = 256 * 1024 * 1024
#: A file that could not be used is tried again after this long.
RETRY_S = 30.0
_SIDE_FILES = ("-wal", "-shm")


class ArchivePaused(DepalmaError):
    """The archive cannot be used at the moment; the message says why. Nothing was written."""


class ArchiveFile[C: Connection]:
    """The file with its connections, opened at the first use. `on_new` is called when a damaged file was replaced."""

    def __init__(
        self, directory: Path, kind: type[C], *, on_new: Callable[[], None], reserve_bytes: int = BALLAST_BYTES
    ) -> None:
        self.path = directory / kind.FILE
        self._kind = kind
        self.problem = ""  #: why it is paused, or empty
        self._reserve_bytes = reserve_bytes
        self._on_new = on_new
        self._writing = ThreadPoolExecutor(1, "archive-writes")
        self._reading = ThreadPoolExecutor(1, "archive-reads")
        self._writer: C | None = None
        self._reader: C | None = None
        self._opening = asyncio.Lock()
        self._retry_at = self._aside_until = 0.0  #: no reopening, and no second replacement, before these times

    async def write[T](self, work: Callable[[C], T]) -> T:
        """Runs `work` with the connection for writing, and returns its result. Errors: ArchivePaused."""
        return await self._use(self._writing, lambda: self._writer, work, check_room=True)

    async def tidy[T](self, work: Callable[[C], T]) -> T:
        """Like `write`, for work that needs no disk space, such as deleting."""
        return await self._use(self._writing, lambda: self._writer, work, check_room=False)

    async def read[T](self, work: Callable[[C], T]) -> T:
        """Runs `work` with the connection for reading, and returns its result. Errors: ArchivePaused."""
        return await self._use(self._reading, lambda: self._reader, work, check_room=False)

    async def close(self) -> None:
        """Finishes running work, ends the threads and closes the connections."""
        for executor in (self._writing, self._reading):
            await asyncio.to_thread(executor.shutdown)
        for database in (self._reader, self._writer):
            if database is not None:
                await asyncio.to_thread(database.close)
        self._writer = self._reader = None

    # ------------------------------------------------------------ inside

    async def _use[T](
        self,
        executor: ThreadPoolExecutor,
        connection: Callable[[], C | None],
        work: Callable[[C], T],
        *,
        check_room: bool,
    ) -> T:
        """Runs `work` in a connection's thread, and turns errors of the file into ArchivePaused.

        A write that succeeds ends a pause.
        """
        await self._open()

        def run() -> T:
            if check_room:
                self._check_room()
            database = connection()
            if database is None:  # the file was set aside meanwhile
                raise ArchivePaused("the archive is being reopened; ask again")
            return work(database)

        loop = asyncio.get_running_loop()
        try:
            done = await loop.run_in_executor(executor, run)
        except (sqlite3.Error, OSError) as error:
            raise await self._failed(error) from error
        if check_room and self.problem:
            log.info("the %s works again", self._kind.WHAT)
            self.problem = ""
        return done

    async def _open(self) -> None:
        """Opens both connections unless they are open. A damaged file is set aside, and a new one is created."""
        async with self._opening:
            if self._writer is not None and self._reader is not None:
                return
            if self.problem and time.monotonic() < self._retry_at:
                raise ArchivePaused(self.problem)
            loop = asyncio.get_running_loop()
            try:
                await loop.run_in_executor(self._writing, self._open_writer)
                await loop.run_in_executor(self._reading, self._open_reader)
                self.problem = ""
                return
            except sqlite3.Error as error:
                await self._close_connections()
                if not is_damage(error):
                    raise self._pause(error) from error
                self._set_aside(error)
            except (OSError, NewerFormat) as error:
                await self._close_connections()
                raise self._pause(error) from error
        await self._open()

    def _open_writer(self) -> None:
        """Opens the connection for writing, in the writing thread.

        It is stored here and not returned, because the waiting task may have been cancelled, and `close` needs it.
        """
        self._writer = self._writer or self._kind(self.path)

    def _open_reader(self) -> None:
        """Opens the connection for reading, in the reading thread, and stores it even if the caller was cancelled."""
        self._reader = self._reader or self._kind(self.path, read_only=True)

    async def _failed(self, error: sqlite3.Error | OSError) -> ArchivePaused:
        """Sets a damaged file aside, or pauses the archive for any other error. Returns the exception to raise."""
        if not is_damage(error):
            return self._pause(error)
        async with self._opening:
            if self._writer is not None:  # otherwise another task has handled it
                await self._close_connections()
                self._set_aside(error)
        return ArchivePaused(f"the archive was damaged ({error}) and is being replaced; ask again")

    def _pause(self, error: Exception) -> ArchivePaused:
        """Pauses the archive, logs the problem unless it is the same as before, and returns the exception to raise."""
        self._retry_at = time.monotonic() + RETRY_S
        problem = f"the {self._kind.WHAT} is paused: {self.path}: {error}"
        if problem != self.problem:
            log.error("%s; nothing else is affected", problem)
        self.problem = problem
        return ArchivePaused(problem)

    def _set_aside(self, error: Exception) -> None:
        """Renames a damaged file to `*.damaged`, so that a new one is created and filled from the other masters."""
        if time.monotonic() < self._aside_until:  # damaged again so soon: the disk itself is faulty
            raise self._pause(error) from error
        self._aside_until = time.monotonic() + RETRY_S
        aside = self.path.with_name(self.path.name + ".damaged")
        try:
            for suffix in _SIDE_FILES:
                self.path.with_name(self.path.name + suffix).unlink(missing_ok=True)
            os.replace(self.path, aside)
        except OSError as problem:
            raise self._pause(problem) from error
        log.error(
            "%s is damaged (%s): set aside as %s; a new one is filled from the other masters",
            self.path, error, aside.name,
        )  # fmt: skip
        self._on_new()

    async def _close_connections(self) -> None:
        """Closes both connections, each in its own thread, so that work which is under way there ends first."""
        loop = asyncio.get_running_loop()
        writer, reader, self._writer, self._reader = self._writer, self._reader, None, None
        if reader is not None:
            await loop.run_in_executor(self._reading, reader.close)
        if writer is not None:
            await loop.run_in_executor(self._writing, writer.close)

    def _check_room(self) -> None:
        """Raises OSError if the disk has less free space than is reserved for the Raft log."""
        disk = os.statvfs(self.path.parent)
        free_bytes = disk.f_bavail * disk.f_frsize
        if free_bytes < self._reserve_bytes:
            needed = f"{self._reserve_bytes >> 20} MiB are reserved for the log of the masters"
            raise OSError(f"{free_bytes >> 20} MiB are free on the disk, {needed}")
