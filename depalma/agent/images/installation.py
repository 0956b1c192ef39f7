"""Installs one image: gets its layers, has them unpacked, tries the image, and adds the job's packages."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import os
import platform
import shutil
import sys
from pathlib import Path

import msgspec

from depalma.agent.blobs.blob_transfer import BlobTransfer, BlobUnavailable
from depalma.agent.directory.untrusted_files import open_regular
from depalma.agent.environments.directory import EXIT_CODES
from depalma.agent.environments.network_variables import network_variables, withheld_variables
from depalma.agent.host_commands import HostCommandResult, HostCommands
from depalma.agent.images import tools
from depalma.agent.images.directory import ORDER, PROGRESS, ROOT, ImageDirectory, UnpackOrder
from depalma.agent.images.launcher import CANNOT_ENTER, HOST
from depalma.agent.images.package_settings import DEFAULT_INDEX, NO_INDEX
from depalma.agent.images.runtime import ImageRuntime
from depalma.agent.monitor.image_roots import ROOT_SUFFIX, UPPER
from depalma.agent.sandboxes.task_directories import TaskDirectories
from depalma.errors import DepalmaError
from depalma.model.protocols.agents import InstallImage
from depalma.model.software.environments import FailureKind, user_of
from depalma.model.software.images import Layer, layer_name, packages_layer_name, python_problem

log = logging.getLogger(__name__)

_FETCH_FOR_S = 30.0
_TRY_FOR_S = 600.0
_INSTALL_FOR_S = 6 * 3600.0
_UNPACKER, _PACKER = (os.path.join(os.path.dirname(__file__), name) for name in ("unpacker.py", "package_layer.py"))
#: Workers need these modules, which minimal builds of Python lack.
_PRINT_VERSION = "import ctypes, json, socket, sys; print('%d.%d' % sys.version_info[:2])"


class NotInstalled(DepalmaError):
    """The installation has failed. The last line of the text is its summary."""

    def __init__(self, kind: FailureKind, text: str) -> None:
        super().__init__(text.strip())
        self.kind: FailureKind = kind


class ImageInstallation:
    """One installation of an image.

    The directory `work` is hidden from the image's user, who can write to `own`.
    """

    def __init__(
        self,
        order: InstallImage,
        directory: ImageDirectory,
        runtime: ImageRuntime,
        commands: HostCommands,
        blobs: BlobTransfer,
        task_directories: TaskDirectories,
        *,
        work: Path,
        own: Path,
    ) -> None:
        self._order = order
        self._image = order.image
        self._user = user_of(order.key)
        self._directory = directory
        self._runtime = runtime
        self._commands = commands
        self._blobs = blobs
        self._task_directories = task_directories
        self._work = work
        self._own = own
        self._stem = f"{own}/image-{work.name}"  #: of its files in `own`
        self._network = {name: value for name, value in network_variables().items() if name != DEFAULT_INDEX}
        self._percent = 0
        self.layers: list[tuple[str, Layer]] = []

    def percent(self) -> int:
        """Returns how much is downloaded and unpacked."""
        with contextlib.suppress(OSError, ValueError):  # The unpacker has not begun, or is just writing the file.
            self._percent = max(self._percent, int((self._work / PROGRESS).read_text()))
        return self._percent

    async def run(self) -> None:
        """Installs the image, and always removes its temporary files.

        Errors: NotInstalled, Interrupted, BlobUnavailable, OSError.
        """
        try:
            await self._install()
        finally:
            for path in (self._work, *(Path(self._stem + ending) for ending in (ROOT_SUFFIX, ".tar", ".log"))):
                self._directory.discard(path)

    async def _install(self) -> None:
        """Fetches and unpacks the image's layers, tests the image, adds the job's packages, and marks it as ready."""
        image = self._image
        own = image.for_machine(platform.machine())
        if own is None:
            pinned = ", ".join(each.machine for each in image.platforms)
            raise NotInstalled("lock", f"{image.reference} was pinned for {pinned}, not for {platform.machine()}")
        self.layers = [(layer_name(layer, self._user), layer) for layer in own.layers]
        fetched_bytes, total_bytes = 0, sum(layer.size_bytes for layer in own.layers)
        for name, layer in dict(self.layers).items():
            if await self._fetch(name, layer):
                fetched_bytes += layer.size_bytes
                self._percent = 50 * fetched_bytes // (total_bytes + 1)  # Unpacking is the other half.
        await self._unpack()
        await self._try()
        if image.packages:
            name, layer = packages_layer_name(image, self._user), Layer("", 0)
            self.layers.append((name, layer))
            if not await self._fetch(name, layer):
                await self._install_packages(self._work / name)
            await self._unpack()
        record = self._work / "ready"
        record.write_text("\n".join(name for name, _ in self.layers))
        record.rename(self._directory.ready / self._order.key)

    async def _fetch(self, name: str, layer: Layer) -> bool:
        """Gets a layer from the store, if it is there. Returns whether the layer or its archive is here now."""
        if (self._directory.layers / name).exists():
            return True
        blob = layer.blob or self._order.of_other_hosts.get(name)
        if not blob:
            return False
        try:
            os.link(await self._blobs.have(blob, _FETCH_FOR_S), self._work / name)
        except (BlobUnavailable, TimeoutError) as error:
            if layer.blob:
                raise
            log.warning("a layer of %s is downloaded again: %s", self._order.key, error)
            return False
        self._blobs.spare(blob)
        return True

    async def _unpack(self) -> None:
        """Runs the unpacker, which downloads missing layers and merges all, and puts the result in place."""
        directory, work = self._directory, self._work
        order = UnpackOrder(self._image.reference, str(directory.layers), str(directory.locks), self.layers)
        (work / ORDER).write_bytes(msgspec.json.encode(order))
        command = [sys.executable, _UNPACKER]
        done = await self._commands.run(command, work / "log", cwd=work, variables={}, timeout_s=_INSTALL_FOR_S)
        if done.exit_code:
            kinds = {code: kind for kind, code in EXIT_CODES.items()}
            raise NotInstalled(kinds.get(done.exit_code, "host"), done.output or done.reason)
        directory.discard(directory.root_of(self._order.key))
        (work / ROOT).rename(directory.root_of(self._order.key))

    async def _try(self) -> None:
        """Runs a test program in the image, so that a host that cannot enter it, or run its Python, gets no tasks."""
        image = self._image
        if not (image.python or image.packages):
            await self._run_inside([tools.UV, "--version"], _TRY_FOR_S)
            return
        done = await self._run_inside([image.interpreter, "-c", _PRINT_VERSION], _TRY_FOR_S)
        if done.exit_code:
            needy = "functions" if image.python else "added packages"
            summary = f"the image {image.reference} has no working {image.interpreter}, which {needy} need"
            raise NotInstalled("lock", f"{done.output}{summary}")
        if problem := python_problem(image, done.output.strip().rpartition("\n")[2]):
            raise NotInstalled("lock", problem)

    async def _install_packages(self, archive: Path) -> None:
        """Installs the job's packages inside the image, and writes the changed files to `archive` as a layer."""
        image = self._image
        index = NO_INDEX if DEFAULT_INDEX in withheld_variables() else os.environ.get(DEFAULT_INDEX, "")
        arguments = [tools.UV, image.interpreter, index, msgspec.json.encode(image.samples).decode(), *image.packages]
        command = [tools.PYTHON, "-I", "-m", "depalma.agent.images.package_installer", *arguments]
        done = await self._run_inside(command, _INSTALL_FOR_S)
        if done.exit_code:
            kind: FailureKind = "network" if "Failed to fetch" in done.output else "lock"
            summary = f"{', '.join(image.packages)} cannot be added to {image.reference}"
            if withheld := withheld_variables():
                summary += f"; the agent's {', '.join(withheld)} cannot be used, since an image gets no login"
            raise NotInstalled("host" if os.strerror(errno.ENOSPC) in done.output else kind, done.output + summary)
        packed = f"{self._stem}.tar"
        command = [sys.executable, "-I", "-S", _PACKER, f"{self._stem}{ROOT_SUFFIX}/{UPPER}", packed]
        done = await self._run_in_sandbox(command, {}, _INSTALL_FOR_S)
        if done.exit_code:
            raise NotInstalled("host", done.output or done.reason)
        await asyncio.to_thread(_copy_untrusted, packed, archive)

    async def _run_inside(self, command: list[str], timeout_s: float) -> HostCommandResult:
        """Runs a program inside the image. Errors: NotInstalled if the image cannot be entered or nothing starts."""
        launch = self._runtime.launch(self._image, self._user, self._stem, self._network)
        launch = launch._replace(cwd="/", is_installer=True)
        if authorities := os.environ.get("SSL_CERT_FILE"):
            inside = f"{HOST}/authorities.pem"
            variables = launch.variables | {"SSL_CERT_FILE": inside}
            launch = launch._replace(lent=launch.lent | {inside: authorities}, variables=variables)
        done = await self._run_in_sandbox(launch.command(*command), self._network | launch.environment(), timeout_s)
        if done.exit_code == CANNOT_ENTER:
            needs = "images need user namespaces, Linux 5.11, and the agent's directory on a local disk"
            raise NotInstalled("host", f"{done.output.strip().removeprefix('depalma: ')} ({needs})")
        if done.exit_code and not done.output:  # The sandbox has not started, or the process was killed.
            raise NotInstalled("host", f"{command[0]} cannot be run in the image: {done.reason}")
        return done

    async def _run_in_sandbox(self, argv: list[str], variables: dict[str, str], timeout_s: float) -> HostCommandResult:
        """Runs a step of the installation in the sandbox of the image's user, and returns how it ended."""
        self._task_directories.prepare(self._user)  # The agent removes the directory of a user who has no process.
        output = Path(f"{self._stem}.log")
        return await self._commands.run(
            argv, output, cwd=self._own, variables=variables, timeout_s=timeout_s, user=self._user
        )


def _copy_untrusted(path: str, target: Path) -> None:
    """Copies a file that a user's code could have replaced, provided that it is a regular file."""
    with open_regular(path) as original, target.open("xb") as copy:
        shutil.copyfileobj(original, copy)
