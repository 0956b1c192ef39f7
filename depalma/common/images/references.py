"""Parses the names of images, as Docker and Pyxis write them."""

from __future__ import annotations

import re
from typing import NamedTuple

from depalma.common.images.errors import ImageError
from depalma.model.software.images import DIGEST

DOCKER_HUB = "docker.io"
DOCKER_HUB_SERVER = "registry-1.docker.io"
_HOST = r"(?:[A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9a-fA-F:]+\])(?::[0-9]{1,5})?"
_COMPONENT = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_NAME = rf"(?P<repository>{_COMPONENT}(?:/{_COMPONENT})*)(?::(?P<tag>\w[\w.-]{{0,127}}))?(?:@(?P<digest>{DIGEST}))?"
_MAX_CHARACTERS = 1000


class Reference(NamedTuple):
    """Where an image is."""

    registry: str
    repository: str
    version: str  #: a tag or a digest
    is_plain_http: bool = False


def parse_reference(text: str) -> Reference:
    """Reads `debian`, `ghcr.io/lab/tool:2`, `nvcr.io#nvidia/pytorch` or `tool@sha256:…`. Errors: ImageError."""
    name = re.sub(r"^(docker|https?)://", "", text)
    registry, separator, rest = name.partition("#" if "#" in name else "/")
    if not separator or not (separator == "#" or registry == "localhost" or re.search("[.:]", registry)):
        registry, rest = DOCKER_HUB, name
    match = re.fullmatch(_NAME, rest, re.ASCII) if len(text) <= _MAX_CHARACTERS else None
    if match is None or not re.fullmatch(_HOST, registry):
        shown = re.sub(r"[^/]*@(?!sha)", "", text)[:200]  # What stands before an `@` may be a password.
        raise ImageError(
            f"{shown!r} is not the name of an image, such as debian:12 or ghcr.io/lab/tool:2.1 "
            "(in lower case, and without a login)"
        )
    registry, repository = canonical_registry(registry), match["repository"]
    if registry == DOCKER_HUB and "/" not in repository:
        repository = f"library/{repository}"
    return Reference(registry, repository, match["digest"] or match["tag"] or "latest", text.startswith("http://"))


def canonical_registry(host: str) -> str:
    """Returns one name for the several that Docker Hub has."""
    return DOCKER_HUB if host in ("index.docker.io", DOCKER_HUB_SERVER) else host
