"""Which code a host has at a code index, and its digest. [pure]

Entry n of the code log puts one named thing (a module file, a directory, a wheel) in place; the tree at index n is the
newest entry of each name up to n. A rollback makes the tree that of an earlier index again; a command changes no tree,
every host runs it once, in its place. Masters, agents and clients compute the same digest from the same log.

A rollback also withdraws the entries between that index and itself, for good: a host that has not applied them skips
them. So no entry can hold up the hosts for ever.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterable, Sequence

from msgspec import Struct

#: Kinds of code that an entry may install, and `command`, which is run instead.
ARCHIVE_KINDS = ("module", "folder", "wheel")
COMMAND = "command"
#: The kind of a rollback to an index at which there was no code, such as 0.
EMPTY = "empty"


class CodeLock(Struct, frozen=True, forbid_unknown_fields=True):
    """The requirements of a code tree as a client has resolved them, in the blobs that a project has too."""

    requirements: tuple[str, ...]  #: the digests of the files that were resolved together
    python: str  #: the version for which they were resolved, such as `3.14`
    environment: str  #: the digest of a blob with the packages, like `Project.environment`
    wheels: str = ""  #: the digest of a tree with their files; empty = hosts download them

    @property
    def blobs(self) -> tuple[str, ...]:
        """The digests of the blobs that hosts install from."""
        return (self.environment, self.wheels) if self.wheels else (self.environment,)


class CodeEntry(Struct, frozen=True, kw_only=True):
    """One numbered entry of the code log; the archive itself is in the store, as `blob`."""

    index: int
    name: str
    kind: str  #: `module` (one file), `folder`, `wheel`; or `command`, or `empty`
    digest: str  #: SHA-256 of the archive; for a command, its `command_digest`
    size_bytes: int
    added_at: float
    added_by: str
    requirements: str = ""  #: digest of the requirements file that belongs to it; empty = none
    argv: tuple[str, ...] = ()  #: of a command
    timeout_s: float = 0.0  #: of a command: it is killed then, and has failed; 0 = none
    rollback_of: int = 0  #: the whole tree is that of this index again; the other fields repeat that entry
    #: The name of a large archive in the store.
    chunked: str = ""
    #: Of all requirements of the tree after this entry. None = each host resolves them itself.
    lock: CodeLock | None = None

    @property
    def blob(self) -> str:
        """The digest under which the archive is stored."""
        return self.chunked or self.digest

    @property
    def is_rollback(self) -> bool:
        """Whether the entry restores the tree of index `rollback_of`, which may be 0."""
        return bool(self.rollback_of) or self.kind == EMPTY


def withdrawals(entries: Iterable[CodeEntry]) -> dict[int, int]:
    """Returns the index of each withdrawn one of these ordered entries, with that of the rollback that withdrew it."""
    withdrawn: dict[int, int] = {}
    standing: list[int] = []
    for entry in entries:
        while entry.is_rollback and standing and standing[-1] > entry.rollback_of:
            withdrawn[standing.pop()] = entry.index
        standing.append(entry.index)
    return withdrawn


def code_tree_at(entries: Sequence[CodeEntry], index: int) -> dict[str, CodeEntry]:
    """Returns the entry of each name that is in force at `index`. `entries`: the log from 1 on."""
    spans: list[tuple[int, int]] = []
    end = min(index, len(entries))
    while end > 0:
        # Only what follows the last rollback counts, on top of the tree that it went back to.
        begin = next((n for n in range(end, 0, -1) if entries[n - 1].is_rollback), 0)
        spans.append((begin, end))
        end = entries[begin - 1].rollback_of if begin else 0
    tree: dict[str, CodeEntry] = {}
    for begin, end in reversed(spans):
        for entry in entries[begin:end]:
            if entry.kind != COMMAND:
                tree[entry.name] = entry
    return tree


def tree_digest(tree: dict[str, CodeEntry]) -> str:
    """Returns the SHA-256 over names, digests and requirements in name order; empty for the empty tree."""
    if not tree:
        return ""
    lines = "".join(_line(name, tree[name]) for name in sorted(tree))
    return hashlib.sha256(lines.encode()).hexdigest()


def tree_digests(entries: Sequence[CodeEntry], first: int, last: int) -> dict[int, str]:
    """Returns the digests of the trees at each index from `first` to `last`, computed in one pass."""
    tree = code_tree_at(entries, first - 1)
    digests: dict[int, str] = {}
    for entry in entries[first - 1 : last]:
        if entry.is_rollback:
            tree = code_tree_at(entries, entry.index)
        elif entry.kind != COMMAND:
            tree[entry.name] = entry
        digests[entry.index] = tree_digest(tree)
    return digests


def _line(name: str, entry: CodeEntry) -> str:
    """Returns what one entry contributes to the digest of a code tree."""
    # Empty fields are omitted, so that the digests of trees without them stay as they are stored.
    needs = f"\0{entry.requirements}" if entry.requirements else ""
    locked = f"\0{entry.lock.environment}" if entry.lock else ""
    return f"{name}\0{entry.digest}{needs}{locked}\n"


def requirements_of(tree: dict[str, CodeEntry]) -> tuple[str, ...]:
    """Returns the digests of the requirements files of a tree, each once, in order."""
    return tuple(sorted({entry.requirements for entry in tree.values() if entry.requirements}))


def lock_of(tree: dict[str, CodeEntry]) -> CodeLock | None:
    """Returns the lock of a tree: that of its newest entry, which covers the requirements of all."""
    return max(tree.values(), key=lambda entry: entry.index).lock if tree else None


def command_digest(argv: Sequence[str], timeout_s: float) -> str:
    """Returns the SHA-256 of a command's words and timeout, which identifies the command in the code log."""
    return hashlib.sha256("\0".join([*argv, f"{timeout_s:g}"]).encode(errors="surrogateescape")).hexdigest()


def sign(key: str, host: str, index: int, digest: str) -> str:
    """Returns the HMAC, in hex, with which a host acknowledges the code tree `digest` at `index`.

    `key` is the token of the host's agent.
    """
    return hmac.new(key.encode(), f"{host}\0{index}\0{digest}".encode(), hashlib.sha256).hexdigest()
