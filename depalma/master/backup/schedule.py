"""`BackupSchedule`: when a master saves and copies backups, and what it says of them. No failure stops the master."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from math import inf
from pathlib import Path

import msgspec
from msgspec import Struct

from depalma.common.config import ClusterConfig
from depalma.consensus import ConsensusError
from depalma.errors import DepalmaError
from depalma.master.backup.access import Access, access_of
from depalma.master.backup.directory import DIRECTORY
from depalma.master.backup.worker_process import CopyRequest, Outcome, SaveRequest, run_worker
from depalma.master.state.cluster_state import ClusterState
from depalma.model.api.views import BackupView

log = logging.getLogger(__name__)

#: The first backup after a start, and the first retry; further ones wait twice as long each.
FIRST_S = 60.0
#: The interval at which the master checks whether access has changed.
LOOK_S = 5.0


class _Place(Struct):
    """The state of the backups in one place: the master's own directory, or `settings.backup_dir`."""

    folder: str
    newest: Outcome = Outcome()
    runs: int = 0
    problem: str = ""
    announced: str = ""  #: the problem after the last worker; `problem` also changes while one runs

    @property
    def gap_failure(self) -> str:
        """What the newest backup lacks, if that makes it a failure."""
        return self.newest.gap.text if self.newest.gap and self.newest.gap.is_failure else ""

    def tell(self, problem: str) -> None:
        """Records the current problem of this place, or "" for none, and logs it if it has changed."""
        if problem and problem != self.problem:
            log.warning("backups in %s: %s; nothing else is affected", self.folder, problem)
        elif self.problem and not problem:
            log.info("backups in %s work again", self.folder)
        self.problem = problem

    @contextlib.contextmanager
    def guarded(self) -> Iterator[None]:
        """Records any exception of the block as this place's problem, so that it cannot stop the master."""
        try:
            yield
        except Exception as error:  # All masters save backups at the same time, so a bug here would stop them all.
            log.exception("a backup failed unexpectedly")
            self.tell(f"{type(error).__name__}: {error}; please report this")

    def age_s(self) -> float | None:
        at = self.newest.saved_at
        return None if at is None else max(0.0, (time.time() - at) // 1)


class BackupSchedule:
    """One master's backups. `snapshot` returns a file with all that is acknowledged, or raises why there is none.

    `announce` is told the place and the problem when a backup fails for another reason than the last one.
    """

    def __init__(
        self,
        config: ClusterConfig,
        master_id: str,
        secrets: Path,
        state: Callable[[], ClusterState],
        snapshot: Callable[[], Awaitable[Path]],
        holding_blobs: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext,
        announce: Callable[[str, str], Awaitable[None]] | None = None,
    ) -> None:
        self._announce = announce
        self._holding_blobs = holding_blobs  #: the blobs that a snapshot names must not be freed before they are saved
        self._config = config
        self._master_id = master_id
        self._secrets = secrets
        self._state = state
        self._snapshot = snapshot
        self._every_s = config.settings.backup_every_s
        self._first_s = min(FIRST_S, self._every_s)
        self._file = config.master(master_id).directory / DIRECTORY / "status.json"
        known = self._remembered()
        self._own, self._second = (
            known.get(directory) or _Place(directory)
            for directory in (str(self._file.parent), config.settings.backup_dir)
        )
        self._saved = asyncio.Event()  #: wakes `_keep_copying` after each new backup
        self._noting = asyncio.Lock()  #: held while the status file is written

    def view(self) -> BackupView:
        """Returns how old the newest backup and its copy are."""
        return BackupView(
            every_s=self._every_s,
            age_s=self._own.age_s(),
            problem=self._own.problem,
            copy_to=self._second.folder,
            copy_age_s=self._second.age_s(),
            copy_problem=self._second.problem,
            gap=self._own.newest.gap,
            copy_gap=self._second.newest.gap,
        )

    async def run(self) -> None:
        """Saves and copies backups until cancelled. These are separate tasks, so a hanging copy delays no backup."""
        if not self._every_s:
            return
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_saving())
            if self._second.folder:
                group.create_task(self._keep_copying())

    async def save(self) -> None:
        """Saves a backup now, in a worker process. Calls must not overlap."""
        own, at = self._own, time.time()
        try:
            descriptor = os.open(await self._snapshot(), os.O_RDONLY)
        except (ConsensusError, DepalmaError, OSError) as error:
            own.tell(str(error))
            return
        try:
            request = SaveRequest(self._config, self._master_id, own.runs, str(self._secrets), descriptor, at)
            outcome = await self._run_worker(request, own)
        finally:
            # If the file was replaced meanwhile, closing it frees its blocks, which is slow.
            await asyncio.to_thread(os.close, descriptor)
        await self._note(own, outcome)
        if outcome.name:
            self._saved.set()

    async def copy(self) -> None:
        """Copies the newest backup to `settings.backup_dir` now, in a worker process. Calls must not overlap."""
        second = self._second
        name, mount = self._own.newest.name, second.newest.mount
        request = CopyRequest(self._config, self._master_id, second.runs, str(self._secrets), name, mount)
        await self._note(second, await self._run_worker(request, second))

    async def _run_worker(self, request: SaveRequest | CopyRequest, place: _Place) -> Outcome:
        """Runs a worker. It stops fetching from hosts if access changes, since the next backup is then urgent."""
        changed = asyncio.create_task(self._wait(inf, await self._access()))
        try:
            return await run_worker(request, place.tell, changed.done)
        finally:
            changed.cancel()

    async def _keep_saving(self) -> None:
        """Saves a backup at each interval, and sooner after a failure or a change of access."""
        await asyncio.sleep(self._first_s)
        retry_s = 0.0
        while True:
            # Access is read before the backup, so that a change during the backup triggers the next one.
            access = await self._access()
            with self._own.guarded(), self._holding_blobs():
                await self.save()
            retry_s = self._next_retry_s(retry_s, self._own)
            await self._wait(retry_s or self._every_s, access)

    async def _access(self) -> tuple[Access, float]:
        """Returns who has access, and when a file of secrets was last replaced."""
        changed_at = 0.0
        with contextlib.suppress(OSError):
            changed_at = await asyncio.to_thread(os.path.getmtime, self._secrets)
        return access_of(self._state()), changed_at

    async def _wait(self, for_s: float, access: tuple[Access, float]) -> None:
        """Sleeps for `for_s` seconds, but returns early when access differs from `access`.

        The caller then saves a backup at once, because a restore must not bring back a revoked token.
        """
        due_s = time.clock_gettime(time.CLOCK_BOOTTIME) + for_s
        while (left_s := due_s - time.clock_gettime(time.CLOCK_BOOTTIME)) > 0:
            await asyncio.sleep(min(LOOK_S, left_s))
            if await self._access() != access:
                return

    async def _keep_copying(self) -> None:
        """Copies each new backup to `settings.backup_dir`, and retries a failed copy with back-off."""
        retry_s = 0.0
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(retry_s or None):
                    await self._saved.wait()
            self._saved.clear()
            with self._second.guarded():
                await self.copy()
            retry_s = self._next_retry_s(retry_s, self._second)

    def _next_retry_s(self, last_s: float, place: _Place) -> float:
        """Returns the pause before a retry, which doubles up to the backup interval, or 0 if nothing has failed."""
        return min(self._every_s, 2 * last_s or self._first_s) if place.problem else 0.0

    def _remembered(self) -> dict[str, _Place]:
        """Returns the state of each place as it was saved before the master's restart, by directory."""
        try:
            return {place.folder: place for place in msgspec.json.decode(self._file.read_bytes(), type=list[_Place])}
        except OSError, msgspec.MsgspecError, UnicodeDecodeError:
            return {}

    async def _note(self, place: _Place, outcome: Outcome) -> None:
        """Records the outcome of a worker for its place, and saves the state of both places to disk."""
        place.runs += 1
        before = place.newest.gap
        place.newest = outcome if outcome.name else place.newest
        place.tell("; ".join(filter(None, (place.gap_failure, outcome.problem))))
        if (gap := place.newest.gap) and gap != before and not gap.is_failure:
            log.warning("backups in %s: %s", place.folder, gap.text)
        is_new, place.announced = place.problem != place.announced, place.problem
        if place.problem and is_new and self._announce:
            await self._announce("own" if place is self._own else "copy", place.problem)
        async with self._noting:
            await asyncio.to_thread(self._remember, msgspec.json.encode([self._own, self._second]))

    def _remember(self, data: bytes) -> None:
        """Replaces the status file atomically, and ignores errors."""
        with contextlib.suppress(OSError):  # a disk that refuses this has failed the backup too, which was reported
            new = self._file.with_suffix(".new")
            new.write_bytes(data)
            new.replace(self._file)
