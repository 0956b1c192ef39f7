"""Installs the environments that the leader asks for, tells it which there are, and removes them when unused."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import os
import secrets
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from depalma.agent.blobs.blob_cache import Derived
from depalma.agent.blobs.blob_transfer import BlobTransfer, BlobUnavailable
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.directory.disk_space import shortage
from depalma.agent.environments import pythons
from depalma.agent.environments.directory import EXIT_CODES, FROM_OTHER_HOST, EnvironmentDirectory, users_with_files
from depalma.agent.host.host_facts import printable
from depalma.agent.host_commands import Interrupted
from depalma.agent.images.host_images import HostImages
from depalma.agent.images.installation import NotInstalled
from depalma.agent.projects.installer_runs import InstallerRuns
from depalma.agent.projects.needs import EnvironmentNeed
from depalma.agent.sandboxes.task_directories import TaskDirectories
from depalma.common.files.package_downloads import is_reachable
from depalma.common.files.package_files import this_platform
from depalma.errors import DepalmaError
from depalma.model.protocols import agents as protocol
from depalma.model.software.environments import MAX_ENVIRONMENTS, FailureKind, digest_of, is_image, user_of

log = logging.getLogger(__name__)

UNUSED_FOR_S = 14 * 86_400
#: An environment counts as needed for this long after its last task, or after the leader last said that a job waits
#: for it. Until then it is not evicted, and its installation goes on.
NEEDED_FOR_S = 120.0
#: After an installation, the user's files are not pruned for this long, so that a retry can reuse the downloads.
_SETTLE_S = 600.0
_UPKEEP_S = 10.0
_PROGRESS_EVERY_S = 1.0
_FETCH_FOR_S = 30.0
_REACH_S = 3.0
_NO_IMAGES = protocol.ImageList((), {})


class Failure(NamedTuple):
    """Why an environment is not there."""

    kind: FailureKind | None  #: None = it was only interrupted
    error: str


class ProjectEnvironments:
    """All users' environments, by their keys (model/software/environments.py). `images` has the files of images."""

    def __init__(
        self,
        root: Path,
        core: AgentCore,
        installer: InstallerRuns,
        task_directories: TaskDirectories,
        blobs: BlobTransfer,
        images: HostImages,
        send: Callable[[protocol.FromAgent], None],
        deliver: Callable[[ev.AnyEvent], None],
    ) -> None:
        self._root = root
        self._core = core
        self._installer = installer
        self._task_directories = task_directories
        self._blobs = blobs
        self._images = images
        self._send = send
        self._deliver = deliver
        self._connections = 0  #: how often a leader has welcomed this agent
        self._told_of_images = _NO_IMAGES
        self._used_at = images.recover()  #: of each complete environment
        self._installations: dict[str, asyncio.Task[Failure | None]] = {}
        self._wanted_at: dict[str, float] = {}  #: of each installation
        self._checked: set[str] = set()  #: environments that were verified, and that the core treats as prepared
        self._size_bytes: dict[str, int] = {}  #: by user
        self._prune_at: dict[str, float] = {}  #: by user
        self._pruning: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)  #: by user
        for user in users_with_files(root):
            self._prune_at[user] = time.time() + _SETTLE_S
            try:
                self._used_at |= {f"{user}@{digest}": at for digest, at in self._directory(user).recover().items()}
            except OSError as error:
                log.warning("the environments of %r cannot be used: %s", user, error)
        blobs.count_in_budget(self._budget_entries)

    def _directory(self, user: str) -> EnvironmentDirectory:
        return EnvironmentDirectory(self._root, user)

    # ------------------------------------------------------------ the leader

    def welcomed(self) -> None:
        """Tells a new leader which environments and images this host has or is installing."""
        self._connections += 1
        self._told_of_images = _NO_IMAGES
        self._tell_leader()

    def _tell_of_images(self) -> None:
        """Sends the leader this host's image layers and the progress of their installation, if either has changed."""
        if (report := self._images.report()) != self._told_of_images:
            self._told_of_images = report
            self._send(report)

    def _tell_leader(self) -> None:
        """Sends the leader the environments and images that are ready or being installed."""
        self._tell_of_images()
        self._send(protocol.EnvironmentList(this_platform(), tuple(self._used_at), tuple(self._installations)))

    async def take(self, frame: protocol.ToEnvironments) -> None:
        """Does what the leader asks for."""
        match frame:
            case protocol.InstallEnvironment() | protocol.InstallImage():
                await self._install_and_tell(frame)
            case protocol.EnvironmentsWanted():
                for key in frame.keys:
                    self._note_need(key)
            case protocol.AskPackageFiles():
                self._send(protocol.PackageFiles(frame.request, await self._share(frame.key)))
            case protocol.AskLayer():
                self._send(protocol.PackageFiles(frame.request, await self._images.share(frame.name)))
            case protocol.AskImage():
                self._send(await self._images.look_ups.answer(frame))
            case protocol.AskReach():
                self._send(await _reach(frame))

    async def _share(self, key: str) -> str:
        """Puts the files of an environment into the store. Returns their digest; empty if that is not possible."""
        archive = self._root / "blobs" / "out" / f"packages.{secrets.token_hex(8)}"
        try:
            await asyncio.to_thread(self._directory(user_of(key)).pack_files, digest_of(key), archive)
            return (await self._blobs.add(archive, durable=False)).digest
        except (BlobUnavailable, OSError) as error:
            log.warning("the packages of environment %s cannot be passed on: %s", key, error)
            return ""
        finally:
            with contextlib.suppress(OSError):
                archive.unlink()

    # ------------------------------------------------------------ installing

    async def _install_and_tell(self, order: protocol.InstallEnvironment | protocol.InstallImage) -> None:
        """Installs an environment or image unless it is here or under way, and reports progress and outcome."""
        key, user = order.key, user_of(order.key)
        if key in self._used_at or key in self._installations:
            self._tell_leader()
            return
        work = self._install_image(order) if isinstance(order, protocol.InstallImage) else self._install(order)
        installation = self._installations[key] = asyncio.create_task(work)
        self._wanted_at[key] = time.time()
        self._tell_leader()
        try:
            while not installation.done():
                await asyncio.wait([installation], timeout=_PROGRESS_EVERY_S)
                self._tell_of_images()
        finally:
            installation.cancel()
            del self._installations[key], self._wanted_at[key]
        failure = Failure(None, "no job needs it any more") if installation.cancelled() else installation.result()
        self._size_bytes.pop(user, None)
        self._prune_at[user] = time.time() + _SETTLE_S
        if failure is None:
            log.info("environment %s is installed", key)
            self._used_at[key] = time.time()
        else:
            log.info("environment %s is not installed: %s", key, failure.error.rpartition("\n")[2])
            with contextlib.suppress(OSError):
                self._remove_files(key)
            if failure.kind is not None:
                self._send(protocol.InstallationFailed(key, failure.kind, printable(failure.error)))
        self._tell_leader()
        if failure is not None and failure.kind == "host":
            self._images.prune()  # The failed installation may have filled the disk.
            await self._prune(user)

    async def _install_image(self, order: protocol.InstallImage) -> Failure | None:
        """Installs a container image. Returns None on success, and otherwise why it failed or was interrupted."""
        connection = self._connections
        try:
            self._task_directories.prepare(user_of(order.key))  # This refuses users who may run nothing here.
            await self._images.install(order, self._task_directories)
        except NotInstalled as error:
            return Failure(error.kind, str(error))
        except Interrupted as error:
            return Failure(None, str(error))
        except (DepalmaError, OSError) as error:
            # A new leader lets this host read the layers only once it has ordered the image itself.
            return Failure("host" if connection == self._connections else None, str(error) or type(error).__name__)
        return None

    async def _install(self, order: protocol.InstallEnvironment) -> Failure | None:
        """Fetches an environment's inputs and runs the installer in the user's sandbox. Returns None on success."""
        user, digest = user_of(order.key), digest_of(order.key)
        directory = self._directory(user)
        given = directory.given / digest
        try:
            self._task_directories.prepare(user)  # This refuses users who may run nothing here.
            async with self._pruning[user]:
                await asyncio.to_thread(directory.begin_writing)
            await self._fetch_inputs(order, given)
            self._task_directories.prepare(user)  # It may have been swept meanwhile.
            exit_code, why = await self._installer.install(directory.own, digest, given, user)
            lacking = shortage(self._root)  # The installer may have filled the disk without reporting it.
            if lacking:
                return Failure("host", lacking)
            if exit_code:
                return Failure(next((kind for kind, code in EXIT_CODES.items() if code == exit_code), "host"), why)
            await asyncio.to_thread(directory.mark_ready, digest)
        except Interrupted as error:
            return Failure(None, str(error))
        except (DepalmaError, OSError) as error:
            return Failure("host", str(error) or type(error).__name__)
        finally:
            with contextlib.suppress(OSError):
                directory.discard(given)
        return None

    async def _fetch_inputs(self, order: protocol.InstallEnvironment, given: Path) -> None:
        """Fetches what the installer reads: the lock, and the package files of the client and of another host."""
        await self._installer.fetch_lock(given, digest_of(order.key), order.brought, user_of(order.key))
        if order.of_other_host:
            try:
                os.link(await self._blobs.have(order.of_other_host, _FETCH_FOR_S), given / FROM_OTHER_HOST)
                self._blobs.spare(order.of_other_host)
            except (BlobUnavailable, TimeoutError) as error:
                log.warning("the packages of environment %s are downloaded again: %s", order.key, error)

    # ------------------------------------------------------------ using

    async def prepare(self, need: EnvironmentNeed) -> None:
        """Tells the core whether an environment is here. If not, the tasks go back, and the leader has it installed."""
        key = need.key
        if key in self._used_at and not await self._is_intact(key) and not self._has_started_tasks(need):
            log.warning("environment %s was changed after its installation, so it is removed", key)
            self._remove(key)
        if key in self._used_at:
            self._note_need(key)
            self._checked.add(key)
            self._deliver(ev.Prepared(need))
        else:
            self._tell_leader()
            self._deliver(ev.Unprepared(need, "its environment has to be installed again"))

    async def _is_intact(self, key: str) -> bool:
        try:
            if is_image(key):
                return self._images.is_intact(key)
            return await asyncio.to_thread(self._directory(user_of(key)).is_intact, digest_of(key))
        except OSError:
            return False

    def _has_started_tasks(self, need: EnvironmentNeed) -> bool:
        """Returns whether an attempt that uses the environment which `need` names is past its preparation."""
        return any(
            need in attempt.job.needs and attempt.state != "preparing" for attempt in self._core.attempts.values()
        )

    def _note_need(self, key: str) -> None:
        """Marks an environment or its installation as needed, which delays its eviction or cancellation."""
        if key in self._wanted_at:
            self._wanted_at[key] = time.time()
        elif key in self._used_at:
            self._used_at[key] = time.time()
            with contextlib.suppress(OSError):
                if is_image(key):
                    self._images.mark_used(key)
                else:
                    self._directory(user_of(key)).mark_used(digest_of(key))

    def _keys_in_use(self) -> set[str]:
        jobs = {attempt.job for attempt in self._core.attempts.values()}
        keys = {need.key for job in jobs for need in job.needs if isinstance(need, EnvironmentNeed)}
        return keys.intersection(self._used_at)

    # ------------------------------------------------------------ removing

    def _budget_entries(self) -> Iterator[Derived]:
        """Yields the environments for the host's disk budget. Those of a user share files, so each counts equally."""
        sizes = self._images.sizes()
        for user, size_bytes in self._size_bytes.items():
            keys = self._projects_of(user)
            sizes |= {key: size_bytes // len(keys) for key in keys}
        for key, used_at in list(self._used_at.items()):
            if key in sizes:
                # The name is not the description's digest, or the environment would be removed with that blob.
                name = hashlib.sha256(key.encode()).hexdigest()
                yield Derived(name, sizes[key], used_at, partial(self._evict, key))

    def _projects_of(self, user: str) -> list[str]:
        """Returns the keys of a user's environments, without the images."""
        return [key for key in self._used_at if user_of(key) == user and not is_image(key)]

    def _evict(self, key: str) -> bool:
        """Removes an environment unless it is needed. Returns whether it is gone."""
        if time.time() < self._used_at.get(key, 0.0) + NEEDED_FOR_S or key in self._keys_in_use():
            return False
        self._remove(key)
        self._images.prune()
        self._size_bytes.pop(user_of(key), None)
        self._prune_at[user_of(key)] = 0.0
        return True

    def _remove(self, key: str) -> None:
        """Deletes an environment or image, even one that is needed, and tells the core and the leader."""
        self._used_at.pop(key, None)
        self._deliver(ev.Evicted(EnvironmentNeed(key)))
        try:
            self._remove_files(key)
        except OSError as error:
            log.warning("environment %s cannot be removed: %s", key, error)
        self._tell_leader()

    def _remove_files(self, key: str) -> None:
        if is_image(key):
            self._images.remove(key)
        else:
            self._directory(user_of(key)).remove(digest_of(key))

    async def watch(self) -> None:
        """Evicts unused environments, measures the others for the disk budget, and prunes caches, until cancelled."""
        while True:
            self._drop_unneeded()
            for user in set(map(user_of, self._used_at)) - self._size_bytes.keys():
                self._size_bytes[user] = await asyncio.to_thread(self._directory(user).size_bytes)
            if self._size_bytes:
                self._blobs.cache.evict()
            for user in [user for user, at in self._prune_at.items() if at <= time.time()]:
                await self._prune(user)
            await self._images.settle()
            self._tell_of_images()
            await asyncio.sleep(_UPKEEP_S)

    def _drop_unneeded(self) -> None:
        """Cancels installations that no job waits for, and evicts environments that are too old or too many."""
        for key in self._keys_in_use():
            self._note_need(key)
        while self._checked:  # The next task asks for its environment again, which records a use of it.
            self._deliver(ev.Evicted(EnvironmentNeed(self._checked.pop())))
        now = time.time()
        for key, installation in self._installations.items():
            if now > self._wanted_at[key] + NEEDED_FOR_S:
                installation.cancel()
        newest_first = sorted(self._used_at.items(), key=lambda item: -item[1])
        for place, (key, used_at) in enumerate(newest_first):
            if place >= MAX_ENVIRONMENTS or now > used_at + UNUSED_FOR_S:
                self._evict(key)

    async def _prune(self, user: str) -> None:
        """Removes the packages that none of a user's environments has, and makes the rest safe from a power cut."""
        directory = self._directory(user)
        async with self._pruning[user]:
            if user in map(user_of, self._installations):
                return
            self._prune_at.pop(user, None)
            kept = list(map(digest_of, self._projects_of(user)))
            try:
                if not kept:
                    directory.clear()
                    return
                await asyncio.to_thread(directory.delete_discarded)
                self._task_directories.prepare(user)
                await self._installer.prune(directory.own, kept, user)
                await asyncio.to_thread(directory.sync)
            except (Interrupted, OSError) as error:
                log.warning("the unused packages of %r cannot be removed: %s", user, error)
                self._prune_at[user] = time.time() + _SETTLE_S
            finally:
                self._size_bytes.pop(user, None)


async def _reach(question: protocol.AskReach) -> protocol.Reach:
    """Finds out which package servers this host reaches."""

    async def reaches(url: str) -> bool:
        probe = asyncio.to_thread(is_reachable, url, _REACH_S, with_proxy_login=not question.for_sandbox)
        try:  # The time limit of a socket does not cover the look-up of a name.
            return await asyncio.wait_for(probe, _REACH_S)
        except TimeoutError:
            return False

    has_python = await asyncio.to_thread(pythons.has_python, question.python)
    answers = await asyncio.gather(*map(reaches, question.urls))
    reachable = tuple(url for url, answer in zip(question.urls, answers, strict=True) if answer)
    return protocol.Reach(question.request, reachable, has_python)
