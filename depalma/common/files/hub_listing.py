"""The hub's list of the files of a revision, and the check of a stored copy against that list.

A stored revision is a tree with the list as `listing.json`, and the repository in `files/`. For a part of a
repository, the list also has the files that were left out, so that the part cannot be taken for the whole.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

import msgspec

from depalma.common.files import walker
from depalma.common.files.globs import matches

LISTING = "listing.json"
FILES = "files"
_SHA256_DIGITS = 64


class ListedFile(NamedTuple):
    """A file as the hub describes it."""

    name: str
    size_bytes: int
    hash: str  #: the SHA-256 of a file in Git LFS, and Git's object id of any other

    @property
    def is_in_lfs(self) -> bool:
        """Whether the file is stored in Git LFS, which the length of its hash shows."""
        return len(self.hash) == _SHA256_DIGITS

    def is_selected_by(self, pattern: str) -> bool:
        """Returns whether a pattern matches the file or a directory above it. Only `**` matches across slashes."""
        # After a final slash, the empty part stands for all that is in the directory.
        return matches(self.name, "/".join(part or "*" for part in pattern.split("/")) + "/**")

    def matches(self, path: str | Path) -> bool:
        """Returns whether the file at `path` has the hash that the hub lists. Errors: OSError."""
        digest = hashlib.sha256() if self.is_in_lfs else hashlib.sha1(b"blob %d\0" % self.size_bytes)
        with open(path, "rb") as file:
            return hashlib.file_digest(file, lambda: digest).hexdigest() == self.hash


class Listing(msgspec.Struct, frozen=True):
    """The files of a commit."""

    files: list[ListedFile]  #: those that are stored
    left_out: list[ListedFile]


def encode(files: Iterable[ListedFile], left_out: Iterable[ListedFile] = ()) -> bytes:
    """Returns the contents of `listing.json`, which are the same for all users."""
    listing = Listing(sorted(files), sorted(left_out))
    # The hash of these bytes identifies a stored revision, so they must not change.
    return msgspec.json.encode(listing if listing.left_out else listing.files)


def read(tree: Path) -> Listing:
    """Returns the list in a stored revision. Errors: OSError, msgspec.DecodeError, UnicodeDecodeError."""
    decoded = msgspec.json.decode((tree / LISTING).read_bytes(), type=Listing | list[ListedFile])
    return decoded if isinstance(decoded, Listing) else Listing(decoded, [])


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
        files = read(tree).files
    except (msgspec.DecodeError, UnicodeDecodeError):
        return "its list of files cannot be read"
    for file in files:
        stored = present.pop(f"{FILES}/{file.name}", None)
        if stored is None:
            return f"{file.name!r} is missing"
        if not file.matches(stored.path):
            return f"{file.name!r} has other contents"
    return f"{min(present)!r} was added" if present else ""
