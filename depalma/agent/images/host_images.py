"""The images and layers of a host. `ProjectEnvironments` decides when an image comes and goes."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import secrets
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from weakref import WeakValueDictionary

from depalma.agent.blobs.blob_transfer import BlobTransfer, BlobUnavailable
from depalma.agent.environments.directory import EnvironmentDirectory
from depalma.agent.host.host_facts import printable
from depalma.agent.host_commands import HostCommands
from depalma.agent.images.directory import ARCHIVE, ImageDirectory
from depalma.agent.images.installation import ImageInstallation
from depalma.agent.images.runtime import ImageRuntime
from depalma.agent.sandboxes.task_directories import TaskDirectories
from depalma.common.images.errors import ImageError, NotCached, Throttled
from depalma.common.images.references import Reference, parse_reference
from depalma.common.images.registry import DocumentCache, Registry
from depalma.model.protocols import agents as protocol
from depalma.model.protocols.agents import AskImage, PinnedImage
from depalma.model.software.environments import user_of

log = logging.getLogger(__name__)

#: The layers of an interrupted installation stay for so long, so that a second try finds them.
_SETTLE_S = 600.0
#: Together, these stay well below the time for which the leader waits for an answer.
_TIMEOUT_S, _PATIENCE_S = 5.0, 10.0


class HostImages:
    """Images by their keys. `on_removed` is told each key whose files go away."""

    def __init__(
        self,
        root: Path,
        runtime: ImageRuntime,
        commands: HostCommands,
        blobs: BlobTransfer,
        on_removed: Callable[[str], None],
    ) -> None:
        self._root = root
        self._directory = ImageDirectory(root)
        self.look_ups = ImageLookUps(self._directory.documents)
        self._runtime = runtime
        self._commands = commands
        self._blobs = blobs
        self._on_removed = on_removed
        self._layers_of: dict[str, list[str]] = {}  #: of each complete image
        self._layer_bytes: dict[str, int] = {}  #: of each complete layer
        self._installations: dict[str, ImageInstallation] = {}
        self._syncing = asyncio.Lock()
        self._prune_at = time.time() + _SETTLE_S

    def recover(self) -> dict[str, float]:
        """Returns when each image of an earlier agent was last used."""
        try:
            self._layers_of = self._directory.recover()
            self._layer_bytes = self._directory.layer_sizes()
            return {key: (self._directory.ready / key).stat().st_mtime for key in self._layers_of}
        except (OSError, ValueError) as error:
            log.warning("the images of this host cannot be used: %s", error)
            return {}

    def report(self) -> protocol.ImageList:
        """Returns what the leader needs to know beside the list of environments."""
        percent = {key: installation.percent() for key, installation in self._installations.items()}
        return protocol.ImageList(tuple(self._layer_bytes), percent)

    async def install(self, order: protocol.InstallImage, task_directories: TaskDirectories) -> None:
        """Installs an image, and records its layers. Errors: as `ImageInstallation.run`."""
        key, directory = order.key, self._directory
        of_user = EnvironmentDirectory(self._root, user_of(key))
        of_user.create()
        async with self._syncing:
            work = await asyncio.to_thread(directory.begin_installation, user_of(key))
            installation = self._installations[key] = ImageInstallation(
                order,
                directory,
                self._runtime,
                self._commands,
                self._blobs,
                task_directories,
                work=work,
                own=of_user.own,
            )
        try:
            await installation.run()
            self._layers_of[key] = [name for name, _ in installation.layers]
        finally:
            del self._installations[key]
            self._prune_at = time.time() + _SETTLE_S
            self._layer_bytes = directory.layer_sizes()

    async def share(self, name: str) -> str:
        """Puts the archive of a layer into the store. Returns its digest there; empty if that is not possible."""
        link = self._root / "blobs" / "out" / f"layer.{secrets.token_hex(8)}"
        try:
            os.link(self._directory.layers / name / ARCHIVE, link)
            return (await self._blobs.add(link, durable=False)).digest
        except (BlobUnavailable, OSError) as error:
            log.warning("layer %s cannot be passed on: %s", name, error)
            return ""
        finally:
            with contextlib.suppress(OSError):
                link.unlink()

    def is_intact(self, key: str) -> bool:
        """Returns whether an image still has its directory. No task in a sandbox can change the files."""
        return self._directory.root_of(key).is_dir()

    def mark_used(self, key: str) -> None:
        """Records that an image was used, in the time of its `ready` file. Errors: OSError."""
        os.utime(self._directory.ready / key)

    def sizes(self) -> dict[str, int]:
        """Returns the bytes of each image. Images that have the same layer count equal parts of it."""
        uses = Counter(name for names in self._layers_of.values() for name in names)
        return {
            key: sum(self._layer_bytes.get(name, 0) // uses[name] for name in names)
            for key, names in self._layers_of.items()
        }

    def remove(self, key: str) -> None:
        """Removes an image, whether it is complete or not. Its layers stay until `prune`. Errors: OSError."""
        self._layers_of.pop(key, None)
        self._on_removed(key)
        (self._directory.ready / key).unlink(missing_ok=True)
        self._directory.discard(self._directory.root_of(key))

    def prune(self) -> None:
        """Removes the layers that no image and no installation has."""
        needed = {name for names in self._layers_of.values() for name in names}
        needed.update(name for installation in self._installations.values() for name, _ in installation.layers)
        for name in self._layer_bytes.keys() - needed:
            try:
                self._directory.discard(self._directory.layers / name)
                self._directory.discard(self._directory.locks / name)
                del self._layer_bytes[name]
            except OSError as error:
                log.warning("layer %s cannot be removed: %s", name, error)

    async def settle(self) -> None:
        """Some time after the last installation, prunes the layers and makes the rest safe from a power cut."""
        async with self._syncing:
            if self._installations or time.time() < self._prune_at:
                return
            self._prune_at = float("inf")
            self.prune()
            try:
                await asyncio.to_thread(self._directory.sync)
            except OSError as error:
                log.warning("the images cannot be written to the disk: %s", error)


class ImageLookUps:
    """Looks up images for the leader.

    It answers from a cache, once the registry has confirmed the digest and that anybody may have the image. No login is
    used: those of the agent's account are not for its users.
    """

    def __init__(self, cache_directory: Path) -> None:
        self._cache = DocumentCache(cache_directory)
        #: By repository and digest, so that a slow mirror does not hold up other sources of the same image.
        self._locks: WeakValueDictionary[Reference, asyncio.Lock] = WeakValueDictionary()

    async def answer(self, question: AskImage) -> PinnedImage:
        """Returns the image, or why this host does not get it."""
        try:
            registry = Registry(
                question.reference,
                timeout_s=_TIMEOUT_S,
                patience_s=_PATIENCE_S,
                cache=self._cache,
                may_pull=question.may_pull,
            )
            digest = await asyncio.to_thread(_confirmed_digest, registry)
            pinned = parse_reference(question.reference)._replace(version=digest)
            async with self._locks.setdefault(pinned, asyncio.Lock()):  # Submissions that come at once share a pull.
                image = await asyncio.to_thread(registry.describe, digest, question.machines)
        except ImageError as error:
            return PinnedImage(
                question.request,
                None,
                printable(str(error)),
                is_throttled=isinstance(error, Throttled),
                needs_pull=isinstance(error, NotCached),
            )
        return PinnedImage(question.request, image)


def _confirmed_digest(registry: Registry) -> str:
    """Returns the digest of the image, after the registry has confirmed that it is available without a login."""
    digest = registry.pin()
    if registry.is_named_by_digest:  # Then `pin` has asked nothing, but the image may have become private.
        with suppress(Throttled):  # All that the cache holds was public when it came.
            registry.check_manifest(digest)
    return digest
