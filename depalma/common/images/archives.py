"""Reads an image from what `docker save` or `podman save` has written, or from an OCI layout."""

from __future__ import annotations

import hashlib
import lzma
import posixpath
import tarfile
import zlib
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO

from msgspec import Struct

from depalma.common.images.errors import ImageError, NotAtOrigin
from depalma.common.images.manifests import (
    Configuration,
    ImageOrigin,
    Kind,
    Manifest,
    Pieces,
    decode,
    digest_of,
    pieces_of,
    whole,
)
from depalma.model.software.images import FOREIGN_IMAGE_ENDINGS, Layer, PlatformImage

_OCI_INDEX, _DOCKER_INDEX = "index.json", "manifest.json"


class _SavedImage(Struct, rename="pascal"):
    config: str
    layers: list[str]


@contextmanager
def open_archive(path: Path) -> Iterator[ImageOrigin]:
    """Opens a tar file, which may be compressed, or a directory. Errors: ImageError, OSError."""
    not_an_image = f"{path} is neither a complete archive of `docker save` or `podman save` nor an OCI layout"
    if path.suffix in FOREIGN_IMAGE_ENDINGS:
        not_an_image += "; the images of Apptainer and Enroot cannot be used, so name the one that it was made from"
    try:
        with ExitStack() as stack:
            files = _Files(path, None if path.is_dir() else stack.enter_context(tarfile.open(path)))
            if not (files.has(_OCI_INDEX) or files.has(_DOCKER_INDEX)):
                raise ImageError(not_an_image)
            yield _OciLayout(files) if files.has(_OCI_INDEX) else _DockerArchive(files)
    except (tarfile.TarError, EOFError, zlib.error, lzma.LZMAError):
        raise ImageError(not_an_image) from None


class _Files:
    """The files in a tar archive, or else in a directory."""

    def __init__(self, path: Path, archive: tarfile.TarFile | None) -> None:
        self.path = path
        self._archive = archive
        self._members = {posixpath.normpath(member.name): member for member in archive or ()}

    def has(self, name: str) -> bool:
        """Returns whether there is such a file. In a directory, an absolute name or one with `..` is never found."""
        if self._archive is not None:
            return posixpath.normpath(name) in self._members
        return not name.startswith("/") and ".." not in name.split("/") and (self.path / name).is_file()

    def open(self, name: str) -> IO[bytes]:
        """Opens a file of the archive or directory for reading. Errors: NotAtOrigin if it is missing."""
        missing = NotAtOrigin(f"{self.path} is incomplete: it lacks {name[:200]!r}")
        if not self.has(name):
            raise missing
        if self._archive is None:
            return (self.path / name).open("rb")
        try:
            file = self._archive.extractfile(self._members[posixpath.normpath(name)])
        except (KeyError, RecursionError):  # It is a link that leads nowhere.
            raise missing from None
        if file is None:
            raise missing
        return file

    def document(self, name: str) -> bytes:
        """Returns the bytes of a small file, such as a manifest. Errors: ImageError."""
        return whole(pieces_of(self.open(name)))

    def require_one_image(self, count: int) -> None:
        if count != 1:
            raise ImageError(f"{self.path} holds {count} images; save exactly one, to a new file or directory")


class _OciLayout(ImageOrigin):
    def __init__(self, files: _Files) -> None:
        self.name = files.path.name
        self._files = files
        self._index = files.document(_OCI_INDEX)

    def pin(self) -> str:
        """Returns the digest of the layout's only image, or of its index if that lists one image for each platform."""
        entries = {entry.digest: entry.platform for entry in decode(self._index, Manifest).images}
        machines = {platform.machine for platform in entries.values() if platform is not None}
        if len(machines) == len(entries) > 1:  # It is one image for several platforms.
            return digest_of(self._index)
        self._files.require_one_image(len(entries))
        return next(iter(entries))

    def read(self, kind: Kind, digest: str) -> Pieces:
        """Yields a file of the layout's `blobs/` by its digest, or `index.json` if the digest is that of this file."""
        name = _OCI_INDEX if digest == digest_of(self._index) else f"blobs/{digest.replace(':', '/')}"
        return pieces_of(self._files.open(name))


class _DockerArchive(ImageOrigin):
    """An archive of `docker save` without an OCI index.

    This format has no manifest with digests, so the image is pinned to the id that `docker images` shows.
    """

    def __init__(self, files: _Files) -> None:
        self.name = files.path.name
        self._files = files
        saved = decode(files.document(_DOCKER_INDEX), list[_SavedImage])
        files.require_one_image(len(saved))
        self._configuration = files.document(saved[0].config)
        self._layer_files = saved[0].layers
        self._files_by_digest: dict[str, str] = {}

    def pin(self) -> str:
        """Returns the digest of the image's configuration, which is the id that `docker images` shows."""
        return digest_of(self._configuration)

    def platforms(self, digest: str, machines: Collection[str]) -> Iterator[PlatformImage]:
        """Yields the archive's only image, with each layer file paired with its digest from the configuration."""
        configuration = decode(self._configuration, Configuration)
        digests = configuration.rootfs.diff_ids or []
        if len(digests) != len(self._layer_files):
            raise ImageError(f"{self._files.path} has {len(self._layer_files)} layers, but lists {len(digests)}")
        yield configuration.with_layers(list(map(self._layer, self._layer_files, digests)))

    def _layer(self, name: str, digest: str) -> Layer:
        """Describes the layer in the file `name`, and notes the file for `read`. A compressed layer is hashed here."""
        with self._files.open(name) as file:
            size_bytes = file.seek(0, 2)
        if not name.endswith(".tar"):  # The configuration only has the digest that the layer has uncompressed.
            checksum = hashlib.sha256()
            for piece in pieces_of(self._files.open(name)):
                checksum.update(piece)
            digest = f"sha256:{checksum.hexdigest()}"
        self._files_by_digest[digest] = name
        return Layer(digest, size_bytes)

    def read(self, kind: Kind, digest: str) -> Pieces:
        """Yields the file of a layer. `platforms` must have been called, since that maps digests to files."""
        return pieces_of(self._files.open(self._files_by_digest[digest]))
