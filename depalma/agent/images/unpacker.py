"""The program that downloads, verifies and unpacks the layers of an image, and merges them.

It is started in the work directory of an installation (directory.py). It runs no code of the image, so it needs no
sandbox. Only the reason of a failure is printed, and the exit code says of which kind the failure is.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import re
import resource
import shutil
import sys
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from pathlib import Path

if __name__ == "__main__":  # Started by file name: the package is found above this file.
    sys.path[0] = os.path.abspath(f"{__file__}/../../../..")

import msgspec

from depalma.agent.environments.directory import EXIT_CODES
from depalma.agent.images.directory import ARCHIVE, ORDER, PROGRESS, ROOT, SIZE, UnpackOrder
from depalma.agent.images.launcher import TOOLS
from depalma.agent.images.layers import unpack_layer
from depalma.agent.images.merging import MergedLayers
from depalma.agent.images.python_start import ADDED_MODULES, PROJECT_PATH
from depalma.agent.monitor.image_roots import OWN_DIRECTORY
from depalma.common.images.errors import ImageError, TransferFailed
from depalma.common.images.manifests import pieces_of, verified
from depalma.common.images.registry import Registry
from depalma.model.software.images import Layer

_LAYERS_AT_ONCE = 3
_PROGRESS_EVERY_S = 0.5
#: A header of a tar archive may claim any size, and tarfile reads it into memory.
_MAX_MEMORY_BYTES = 1 << 30
#: This much stays free for running tasks; on a small disk, this share of it.
_RESERVE_BYTES, _RESERVE_SHARE = 512 << 20, 0.04
_SITE_PACKAGES = re.compile(r".*/lib(?:64)?/(python3[.0-9]*t?)/(?:site|dist)-packages")
#: A line of a `.pth` file. A Python may have several site directories, as on Debian, and the first adds the lent ones.
#: Depalma and cloudpickle keep their place, since the cloudpickle of apt may be too old for functions.
_PUT_LENT_LAST = f"import sys; sys.path.sort(key=lambda entry: str(entry).startswith('{TOOLS}/python'))"
#: Another such line. An import would load the package `depalma`, of which the image may have its own.
_RUN_PYTHON_START = (
    f"import os, sys; ('{PROJECT_PATH}' in os.environ or os.path.exists('{ADDED_MODULES}')) "
    f"and sys.version_info >= (3, 6) and [exec(file.read(), dict(__name__='__main__')) or file.close() "
    f"for file in [open('{TOOLS}/site-packages/depalma/agent/images/python_start.py', 'rb')]]"
)


class Unpacker:
    """Carries out one order."""

    def __init__(self, work: Path) -> None:
        self._work = work
        self._order = msgspec.json.decode((work / ORDER).read_bytes(), type=UnpackOrder)
        self._layers = Path(self._order.layers_directory)
        self._missing = {name: layer for name, layer in self._order.layers if not (self._layers / name).exists()}
        #: Each byte of an archive counts twice: when it has arrived, and when it is unpacked.
        self._done_bytes = dict.fromkeys(self._missing, 0)

    def run(self) -> None:
        """Gets and unpacks the missing layers in parallel, and merges all into the image's root.

        Errors: ImageError, OSError, MemoryError.
        """
        threads = ThreadPoolExecutor(_LAYERS_AT_ONCE)
        largest_first = sorted(self._missing, key=lambda name: -self._missing[name].size_bytes)
        pending = {threads.submit(self._have, name, self._missing[name]) for name in largest_first}
        total_bytes = 2 * sum(layer.size_bytes for layer in self._missing.values())
        while pending:
            done, pending = wait(pending, _PROGRESS_EVERY_S, FIRST_EXCEPTION)
            for future in done:
                future.result()
            (self._work / PROGRESS).write_text(str(100 * sum(self._done_bytes.values()) // (total_bytes + 1)))
        merged = MergedLayers()
        for name, _ in self._order.layers:
            merged.apply(self._layers / name)
        merged.remove(OWN_DIRECTORY.lstrip("/"))
        self._lend_depalma(merged.write(self._work / ROOT))

    def _have(self, name: str, layer: Layer) -> None:
        """Downloads and unpacks a layer unless it is there, under a lock that other unpackers take too."""
        with open(f"{self._order.locks_directory}/{name}", "wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # The installation of another image may be at the same layer.
            if not (self._layers / name).exists():
                if not self._has_archive(name, layer):
                    self._download(name, layer)
                self._unpack(name, layer)
        self._done_bytes[name] = 2 * layer.size_bytes

    def _has_archive(self, name: str, layer: Layer) -> bool:
        """Returns whether the agent has fetched a sound archive of a layer from the store, so it needs no download.

        A damaged archive is deleted. For a layer that only the store has (`layer.blob`), a missing or damaged archive
        is an error. The layer of added packages has no digest to verify.
        """
        archive = self._work / name
        if not layer.digest:
            return True
        try:
            for piece in verified(pieces_of(archive.open("rb")), layer):
                self._done_bytes[name] += len(piece)
        except (FileNotFoundError, ImageError):
            if layer.blob:
                raise
            archive.unlink(missing_ok=True)
            return False
        return True

    def _download(self, name: str, layer: Layer) -> None:
        self._require_room(layer.size_bytes)
        with (self._work / name).open("xb") as file:
            Registry(self._order.reference).copy_layer(layer, file, lambda done: self._done_bytes.update({name: done}))

    def _unpack(self, name: str, layer: Layer) -> None:
        """Unpacks a layer's archive in the work directory, and renames the result into the shared layers."""
        directory = self._work / f"{name}.files"
        directory.mkdir()
        with (self._work / name).open("rb") as archive:

            def before_writing(size_bytes: int) -> None:
                self._require_room(size_bytes)
                self._done_bytes[name] = layer.size_bytes + min(archive.tell(), layer.size_bytes)

            size_bytes = unpack_layer(archive, directory, before_writing)
        if not layer.blob:  # Other hosts get a private layer from the store, and any other one from here.
            size_bytes += (self._work / name).rename(directory / ARCHIVE).stat().st_size
        (directory / SIZE).write_text(str(size_bytes))
        directory.rename(self._layers / name)

    def _require_room(self, size_bytes: int) -> None:
        """Raises ENOSPC if writing `size_bytes` would use up the disk space that is kept free for running tasks."""
        disk = shutil.disk_usage(self._work)
        if disk.free - size_bytes < min(_RESERVE_BYTES, disk.total * _RESERVE_SHARE):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _lend_depalma(self, directories: list[str]) -> None:
        """Lets each Python of the image import Depalma, behind its own packages, and run python_start.py."""
        for site in filter(None, map(_SITE_PACKAGES.fullmatch, directories)):
            # Mode `x` follows no link, and changes no file that other images share.
            with (
                contextlib.suppress(FileExistsError),
                open(f"{self._work}/{ROOT}{site[0]}/zz_depalma.pth", "x") as file,
            ):
                file.write(f"{TOOLS}/site-packages\n{TOOLS}/{site[1]}/site-packages\n{_PUT_LENT_LAST}\n")
                file.write(f"{_RUN_PYTHON_START}\n")


def main() -> int:
    """Makes the image that the working directory's order describes, prints any failure, and returns the exit code."""
    with contextlib.suppress(ValueError):  # The agent may have a lower limit.
        resource.setrlimit(resource.RLIMIT_DATA, (_MAX_MEMORY_BYTES, _MAX_MEMORY_BYTES))
    try:
        Unpacker(Path.cwd()).run()
        return 0
    except ImageError as error:
        code, reason = EXIT_CODES["network" if isinstance(error, TransferFailed) else "lock"], str(error)
    except (MemoryError, RecursionError):
        code, reason = EXIT_CODES["lock"], "the image has too many files, or a layer with oversized headers"
    except OSError as error:
        code, reason = EXIT_CODES["host"], f"the disk cannot take it: {error.strerror}"
    sys.stderr.write(f"{reason}\n")
    return code


if __name__ == "__main__":
    os._exit(main())  # `sys.exit` would wait for the threads that still download.
