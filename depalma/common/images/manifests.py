"""Reads the index, manifests and configurations of an OCI or Docker image, and verifies all parts by their digests."""

from __future__ import annotations

import hashlib
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Generator, Iterator
from contextlib import closing
from typing import IO, Literal, TypeVar

import msgspec
from msgspec import Struct

from depalma.common.images.errors import DamagedLayer, ImageError, NotAtOrigin
from depalma.model.software.images import DIGEST, Image, Layer, PlatformImage, image_problem

T = TypeVar("T")
Kind = Literal["manifests", "blobs"]
Pieces = Generator[bytes, None, None]
PIECE_BYTES = 1 << 20
_MAX_DOCUMENT_BYTES = 8 << 20
#: An index may list further indexes, so the number of manifests that are read needs a bound.
_MAX_MANIFESTS = 64
_TRIES_FOR_DAMAGED_LAYER = 3
#: With these annotations, containerd and BuildKit mark the signatures and attestations of another manifest.
_REFERRER_MARKS = frozenset(["io.containerd.manifest.subject", "vnd.docker.reference.type"])
#: An image is pinned for these while no host is connected.
_LIKELY_MACHINES = ("aarch64", "x86_64")
#: The names that `uname -m` has for Go's architectures, where they differ.
_MACHINES = {"amd64": "x86_64", "arm64": "aarch64", "386": "i686", "arm": "armv7l", "loong64": "loongarch64"}


class _Platform(Struct):
    architecture: str = "unknown"
    os: str = "unknown"
    variant: str | None = None

    @property
    def machine(self) -> str:
        """The platform as `uname -m` names it. Another system than Linux is put in front, so that no host matches."""
        machine = _MACHINES.get(self.architecture, self.architecture)
        return machine if self.os == "linux" else f"{self.os}/{machine}"


class _Descriptor(Struct):
    digest: str
    size: int
    platform: _Platform | None = None
    annotations: dict[str, object] | None = None

    @property
    def needs_newer_processor(self) -> bool:
        """Whether this entry of an index is for a later level of its architecture, which some hosts may lack."""
        return self.platform is not None and self.platform.variant in ("v2", "v3", "v4", "v9")

    @property
    def is_image(self) -> bool:
        """Whether this entry of an index is an image, and not a signature or an attestation."""
        runs_nowhere = self.platform is not None and self.platform.os == "unknown"
        return not runs_nowhere and _REFERRER_MARKS.isdisjoint(self.annotations or ())


class Manifest(Struct):
    """The manifest of one image, or an index of `manifests`."""

    manifests: list[_Descriptor] | None = None
    config: _Descriptor | None = None
    layers: list[_Descriptor] | None = None

    @property
    def images(self) -> list[_Descriptor]:
        """The entries of an index, without signatures and attestations."""
        return [entry for entry in self.manifests or () if entry.is_image]


class _Process(Struct, rename="pascal"):
    env: list[str] | None = None
    entrypoint: list[str] | None = None
    cmd: list[str] | None = None
    working_dir: str | None = None
    user: str | None = None


class _RootFiles(Struct):
    diff_ids: list[str] | None = None


class Configuration(_Platform):
    """How the containers of an image are started."""

    config: _Process | None = None
    rootfs: _RootFiles = msgspec.field(default_factory=_RootFiles)

    def with_layers(self, layers: list[Layer]) -> PlatformImage:
        """Returns the image that consists of these layers."""
        process = self.config or _Process()
        entries = (entry.partition("=") for entry in process.env or ())
        return PlatformImage(
            self.machine,
            tuple(layers),
            env={name: value for name, equals, value in entries if name and equals},
            # A Dockerfile removes the entry point of its base with `ENTRYPOINT [""]`.
            entry_point=() if process.entrypoint == [""] else tuple(process.entrypoint or ()),
            command=tuple(process.cmd or ()),
            working_directory=process.working_dir or "",
            user=process.user or "",
        )


class ImageOrigin(ABC):
    """A registry or an archive. All methods may raise ImageError."""

    name: str  #: becomes `Image.reference`

    @abstractmethod
    def pin(self) -> str:
        """Resolves the image's name to the digest that it has at present."""

    @abstractmethod
    def read(self, kind: Kind, digest: str) -> Pieces:
        """Yields the bytes of a part of the image, unverified."""

    def describe(self, digest: str, machines: Collection[str]) -> Image:
        """Returns the validated image with this digest, for those of the machine types that it supports."""
        machines = machines or _LIKELY_MACHINES
        found: dict[str, PlatformImage] = {}
        for platform in self.platforms(digest, machines):
            found.setdefault(platform.machine, platform)  # The specification prefers the first.
        wanted = [found[name] for name in sorted(found) if name in machines]
        if not wanted:
            made_for, hosts = ", ".join(found) or "other platforms", ", ".join(machines)
            raise ImageError(f"the image {self.name} is made for {made_for}, but the hosts have {hosts}")
        image = Image(self.name, digest, tuple(wanted))
        if problem := image_problem(image):
            raise ImageError(f"the image {self.name} cannot be used: {problem}")
        return image

    def platforms(self, digest: str, machines: Collection[str]) -> Iterator[PlatformImage]:
        """Yields the image of each platform below the manifest or index `digest`, following nested indexes.

        The manifests of platforms outside of `machines` are not read, so those images may have nothing but their
        machine.
        """
        pending = [digest]
        for current in pending:
            if len(pending) > _MAX_MANIFESTS:
                raise ImageError(f"the image {self.name} has more than {_MAX_MANIFESTS} manifests")
            try:
                manifest = self._document("manifests", current, Manifest)
            except NotAtOrigin:
                if current == digest:
                    raise
                continue  # `docker save` lists all platforms, but holds only those that were pulled.
            if manifest.config is not None:
                layers = [Layer(layer.digest, layer.size) for layer in manifest.layers or ()]
                yield self._document("blobs", manifest.config.digest, Configuration).with_layers(layers)
            elif manifest.manifests is None:
                raise ImageError(f"{self.name} is neither an OCI image nor one of Docker's schema 2")
            for entry in sorted(manifest.images, key=lambda entry: entry.needs_newer_processor):
                if entry.platform is None or entry.platform.machine in machines:
                    pending.append(entry.digest)
                else:
                    yield PlatformImage(entry.platform.machine)

    def _document(self, kind: Kind, digest: str, shape: type[T]) -> T:
        """Reads, verifies and parses the JSON document with this digest, which may come from an untrusted manifest."""
        if not re.fullmatch(DIGEST, digest):
            raise ImageError(f"the image {self.name} names {digest[:80]!r}, which is not a SHA-256 digest")
        return decode(self._read_document(kind, digest), shape)

    def _read_document(self, kind: Kind, digest: str) -> bytes:
        """Returns the bytes of a manifest or a configuration, after checking them against their digest."""
        data = whole(self.read(kind, digest))
        if digest_of(data) != digest:
            raise ImageError(f"the image {self.name} is damaged: {digest[:19]} does not match its digest")
        return data

    def copy_layer(self, layer: Layer, target: IO[bytes], progress: Callable[[int], object]) -> None:
        """Writes a verified layer to a file, and starts again a few times if the layer arrives damaged.

        `progress` is told how many bytes the file has. Errors: also OSError.
        """
        for tries_left in reversed(range(_TRIES_FOR_DAMAGED_LAYER)):
            target.seek(0)
            target.truncate()
            try:
                for piece in verified(self.read("blobs", layer.digest), layer):
                    target.write(piece)
                    progress(target.tell())
                return
            except DamagedLayer:
                if not tries_left:
                    raise


def verified(pieces: Pieces, layer: Layer) -> Iterator[bytes]:
    """Yields the pieces of a layer while checking its size and digest.

    Errors: ImageError, as soon as they exceed the size, or at their end if the digest differs.
    """
    checksum, size_bytes = hashlib.sha256(), 0
    with closing(pieces):
        for piece in pieces:
            size_bytes += len(piece)
            if size_bytes > layer.size_bytes:
                raise ImageError(
                    f"layer {layer.digest[:19]} is larger than the {layer.size_bytes} bytes that it states"
                )
            checksum.update(piece)
            yield piece
    if f"sha256:{checksum.hexdigest()}" != layer.digest:
        raise DamagedLayer(f"layer {layer.digest[:19]} is damaged: it does not match its digest")


def pieces_of(file: IO[bytes]) -> Pieces:
    """Yields the rest of a file, and closes the file."""
    with file:
        while piece := file.read(PIECE_BYTES):
            yield piece


def whole(pieces: Pieces, buffer: bytearray | None = None) -> bytes:
    """Joins the pieces of a small document, such as a manifest. Errors: ImageError if it is too large.

    A caller whose download may restart passes `buffer`, in which the pieces are collected, so that it can clear that.
    """
    data = bytearray() if buffer is None else buffer
    with closing(pieces):
        for piece in pieces:
            data += piece
            if len(data) > _MAX_DOCUMENT_BYTES:
                raise ImageError(f"a description of the image has more than {_MAX_DOCUMENT_BYTES} bytes")
    return bytes(data)


def digest_of(data: bytes) -> str:
    """Returns the digest as OCI writes it."""
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def decode(data: bytes, shape: type[T]) -> T:
    """Parses a JSON document. Errors: ImageError."""
    if data.lstrip().startswith(b"<"):
        raise ImageError("a web page has come in place of a description of the image; check the registry and the proxy")
    try:
        return msgspec.json.decode(data, type=shape)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise ImageError(f"a description of the image is not valid: {error}") from None
