"""Pins the image of a job, and brings its layers to the cluster if no host can download them."""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

import msgspec
from msgspec.structs import replace

from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.http.transport import JSON, Request
from depalma.client.project.image_packages import packages_of
from depalma.client.project.request import ProjectRequest
from depalma.client.routes import blobs as blob_routes
from depalma.common.images.errors import AccessDenied, ImageError, NotAtOrigin, TransferFailed
from depalma.common.images.manifests import ImageOrigin
from depalma.common.images.registry import DocumentCache, Registry
from depalma.model.data.attachments import AttachmentsMissing
from depalma.model.software.images import Image, ImageAnswer, ImageQuestion, Layer, fingerprint
from depalma.model.text.amounts import counted, size_text

T = TypeVar("T")
#: For so long, the cluster is taken to have the same platforms and to reach the same registries.
_RECHECK_S = 300.0
#: For so long, pinning a tag is retried before the hosts are asked.
_PIN_PATIENCE_S = 10.0
#: The leader may ask hosts three times, for up to 20 seconds each.
_ANSWER_S = 75.0
_CACHED_FOR_S = 30 * 86_400


class ImageSender:
    """Prepares images for one cluster. `tell` takes lines for the user."""

    def __init__(self, cluster: str, run: Callable[[ApiCall[Any]], Any], tell: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._run = run
        self._tell = tell
        self._cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "depalma", "images")

    def send(self, request: ProjectRequest) -> Image:
        """Pins an image to its digest, uploads the layers that hosts cannot download, and returns it for a job's spec.

        Errors: ConfigError, Rejected, NoLeader.
        """
        name, packages = request.image, packages_of(request)
        try:
            image = self._from_archive(Path(name)) if os.path.isabs(name) else self._from_registry(name)
        except OSError as error:
            raise ImageError(
                f"the image cannot be sent: {error.filename or name}: {error.strerror or error}"
            ) from error
        return replace(image, packages=packages, interpreter=request.interpreter)

    def _from_archive(self, path: Path) -> Image:
        """Reads an image from a local archive, and uploads its layers for the architectures of the hosts."""
        from depalma.common.images.archives import open_archive

        with open_archive(path) as archive:
            return self._with_blobs(archive.describe(archive.pin(), self._ask("").machines), archive)

    def _from_registry(self, name: str) -> Image:
        """Resolves an image's tag to a digest at its registry, and uploads its layers if the hosts cannot pull it.

        Whether they can is cached for `_RECHECK_S`.
        """
        try:
            digest = Registry(name, may_log_in=True, patience_s=_PIN_PATIENCE_S).pin()
        except (TransferFailed, AccessDenied):
            # The registry may be inside the lab's network, or the login is outdated and the image needs none.
            if image := self._ask(name).image:
                return image
            raise
        registry = Registry(name, may_log_in=True, cache=DocumentCache(self._cache.with_name("image-documents")))
        key = fingerprint(self._cluster, name, digest)
        answer = self._recall(key, ImageAnswer, _RECHECK_S)
        if answer is None or answer.image is None:
            answer = self._ask(f"{name.partition('@')[0]}@{digest}")
            image = replace(answer.image or registry.describe(digest, answer.machines), reference=name)
            if answer.is_throttled and _is_public(image):  # Hosts need only the layers, which are not pulls.
                answer = ImageAnswer(answer.machines)
            self._remember(key, replace(answer, image=image))
        else:
            image = answer.image
        return self._with_blobs(image, registry) if answer.problem else image

    def _ask(self, reference: str) -> ImageAnswer:
        """Asks the leader for the hosts' architectures, and whether hosts can pull the image `reference`, if that is
        given.
        """
        answer: ImageAnswer = self._run(_check(ImageQuestion(reference)))
        return answer

    def _with_blobs(self, image: Image, source: ImageOrigin) -> Image:
        """Uploads the layers that the store lacks, and returns the image with the blobs of all layers."""
        blobs = {layer: self._recall(fingerprint(layer), str, _CACHED_FOR_S) or "" for layer in image.layers}
        # The store frees what no job names, so it is reminded of the first layers after each further upload.
        for turn in range(2 * len(blobs) + 1):
            known = tuple(filter(None, blobs.values()))
            lost = decoded(self._run(blob_routes.missing(known, extra_time_s=_ANSWER_S)), AttachmentsMissing).missing
            missing = [layer for layer, blob in blobs.items() if not blob or blob in lost]
            if not missing:
                break
            if turn == 0:
                size = size_text(sum(layer.size_bytes for layer in missing))
                self._tell(f"sending {counted(len(missing), 'layer')} of {image.reference} ({size}) from this machine")
            largest = max(missing, key=lambda layer: layer.size_bytes)
            blobs[largest] = self._upload(largest, source)
            self._remember(fingerprint(largest), blobs[largest])
        platforms = [
            replace(platform, layers=tuple(replace(layer, blob=blobs[layer]) for layer in platform.layers))
            for platform in image.platforms
        ]
        return replace(image, platforms=tuple(platforms))

    def _upload(self, layer: Layer, source: ImageOrigin) -> str:
        """Copies a layer from its source to a temporary file, uploads that, and returns the digest of the blob."""
        from depalma.client.output.progress_bar import TransferBar
        from depalma.client.transfers import blobs

        with suppress(OSError):
            self._cache.mkdir(mode=0o700, parents=True, exist_ok=True)
        # The usual temporary directory may be in memory.
        with tempfile.TemporaryFile(dir=self._cache if os.access(self._cache, os.W_OK) else None) as file:
            with TransferBar("reading a layer") as reading:
                source.copy_layer(layer, file, lambda done_bytes: reading(done_bytes, layer.size_bytes))
            with TransferBar("sending a layer") as sending:
                return str(self._run(blobs.upload(file, sending)).digest)

    def _recall(self, key: str, shape: type[T], max_age_s: float) -> T | None:
        """Returns a value from the cache on disk; None if it is missing, damaged or older than `max_age_s`."""
        with suppress(OSError, msgspec.DecodeError):
            if abs(time.time() - (self._cache / key).stat().st_mtime) < max_age_s:
                return msgspec.json.decode((self._cache / key).read_bytes(), type=shape)
        return None

    def _remember(self, key: str, value: object) -> None:
        """Writes a value to the cache on disk, and evicts the entries that are older than `_CACHED_FOR_S`."""
        with suppress(OSError):  # The cache only saves time.
            self._cache.mkdir(mode=0o700, parents=True, exist_ok=True)
            (self._cache / key).write_bytes(msgspec.json.encode(value))
            for path in self._cache.iterdir():
                if time.time() - path.stat().st_mtime > _CACHED_FOR_S:
                    path.unlink()


def _is_public(image: Image) -> bool:
    """Returns whether an image's layers need no login. Errors: TransferFailed if the registry does not tell."""
    try:
        if image.layers:  # Registries grant access to a repository as a whole.
            Registry(image.reference).check_layer(image.layers[-1])
    except (AccessDenied, NotAtOrigin):
        return False
    return True


def _check(question: ImageQuestion) -> ApiCall[ImageAnswer]:
    """Asks the leader for the hosts' architectures, and has hosts try the image that the question names."""
    answer = yield Request("POST", "/v1/images/check", msgspec.json.encode(question), JSON, wait_s=_ANSWER_S)
    return msgspec.json.decode(answer.body, type=ImageAnswer)
