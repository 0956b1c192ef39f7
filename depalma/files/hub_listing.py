"""The hub's list of the files of a revision, and the check of a stored copy against that list.

A stored revision is a tree with the list as `listing.json`, and the repository in `files/`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

import msgspec

from depalma.files import walker

LISTING = "listing.json"
FILES = "files"
_SHA256_DIGITS = 64


class ListedFile(NamedTuple):
    """A file as the hub describes it."""

    name: str
    size_bytes: int
    hash: str  #: the SHA-256 of a file in Git LFS, and Git's object id of any other

    def matches(self, path: str | Path) -> bool:
        """Returns whether a file has these contents. Errors: OSError."""
        is_in_lfs = len(self.hash) == _SHA256_DIGITS
        digest = hashlib.sha256() if is_in_lfs else hashlib.sha1(b"blob %d\0" % self.size_bytes)
        with open(path, "rb") as file:
            return hashlib.file_digest(file, lambda: digest).hexdigest() == self.hash


def encode(files: Iterable[ListedFile]) -> bytes:
    """Returns the contents of `listing.json`, which are the same for all users."""
    return msgspec.json.encode(sorted(files))


def difference(tree: Path, listing_hash: str) -> str:
    """Returns how an unpacked tree differs from the revision with this listing; empty if it does not.

    Another user may have made the tree, so nothing in it is trusted. Errors: OSError.
    """
    present = {found.name: found for found in walker.walk(str(tree)) if not found.is_directory}
    for found in present.values():
        if found.link:
            return f"{found.name!r} is a link"
    listing = present.pop(LISTING, None)
    if listing is None or not ListedFile(LISTING, listing.status.st_size, listing_hash).matches(listing.path):
        return "it has another list of files"
    try:
        files = msgspec.json.decode(Path(listing.path).read_bytes(), type=list[ListedFile])
    except (msgspec.DecodeError, UnicodeDecodeError):
        return "its list of files cannot be read"
    for file in files:
        stored = present.pop(f"{FILES}/{file.name}", None)
        if stored is None:
            return f"{file.name!r} is missing"
        if not file.matches(stored.path):
            return f"{file.name!r} has other contents"
    return f"{min(present)!r} was added" if present else ""
