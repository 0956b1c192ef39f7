"""The names of blobs, what can go wrong with a blob, and what can be done about a lost one. [pure]"""

from __future__ import annotations

import re
from collections.abc import Sequence

#: How the digest of a chunked blob ends (model/data/manifests.py). Both kinds of digests have 64 hexadecimal digits, so
#: that the log, the API and backups need no second format. One SHA-256 in 2**48 ends so by chance, and is refused.
CHUNKED_SUFFIX = "b3" * 6
_DIGEST = re.compile(r"[0-9a-f]{64}")

_NAMED_HOSTS = 5


class BadBlob(ValueError):
    """The bytes do not match the digest, or are too many. `code` is the API's error code."""

    def __init__(self, message: str, *, code: str = "bad_digest") -> None:
        super().__init__(message)
        self.code = code


def is_digest(text: str) -> bool:
    """Returns whether `text` has the form of a digest, which also makes it safe as a file name."""
    return _DIGEST.fullmatch(text) is not None


def is_chunked(digest: str) -> bool:
    """Returns whether a digest is the hash of a manifest, and not the SHA-256 of the blob's bytes."""
    return digest.endswith(CHUNKED_SUFFIX)


def where_it_may_be(absent_hosts: Sequence[str]) -> str:
    """Returns advice about a blob that no connected machine has. `absent_hosts` are those that may still have it."""
    if not absent_hosts:
        return "the data is lost: send or compute it again, or restore a backup that has it"
    names = _listed(absent_hosts)
    return f"the data may be on a host that is not connected ({names}); if one is gone for good, use `host remove`"


def silent_holders(digest: str, hosts: Sequence[str]) -> str:
    """Returns why a blob cannot be read while the hosts that have it, or may have it, are silent."""
    return f"blob {digest[:12]} cannot be read until a host that may have it answers again ({_listed(hosts)})"


def _listed(hosts: Sequence[str]) -> str:
    return ", ".join(hosts[:_NAMED_HOSTS]) + (", …" if len(hosts) > _NAMED_HOSTS else "")
