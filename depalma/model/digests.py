"""The names of blobs, and what can go wrong with a blob. [pure]"""

from __future__ import annotations

import re

#: How the digest of a chunked blob ends (model/manifests.py). Both kinds of digests have 64 hexadecimal digits, so
#: that the log, the API and backups need no second format. One SHA-256 in 2**48 ends so by chance, and is refused.
CHUNKED_SUFFIX = "b3" * 6
_DIGEST = re.compile(r"[0-9a-f]{64}")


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
