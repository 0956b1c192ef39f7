"""Finds single files in a tree (trees.py) by their paths."""

from __future__ import annotations

import posixpath
from bisect import bisect_left
from collections.abc import Iterable, Iterator

from depalma.files import links, names
from depalma.files.globs import matches
from depalma.files.trees import Kind, Member, Tree

#: As many links in a row as Linux follows.
_MOST_LINKS = 40


class TreeIndex:
    """The members of a tree by name. It needs the tree's listings, and no contents. Errors: ArchiveError."""

    def __init__(self, tree: Tree) -> None:
        self.manifest = tree.manifest
        self._members = {member.entry.name: member for member in tree.members()}
        self._names = list(self._members)  #: sorted

    def members(self) -> Iterable[tuple[str, Member]]:
        """Returns all members with their names, and hard links as their files."""
        return ((name, self._with_contents(member)) for name, member in self._members.items())

    def files(self, glob: str = "**") -> Iterator[str]:
        """Yields the paths of the files that match, in order. A link to a file counts as one."""
        for name, member in self._members.items():
            target = self._resolved(name)
            if target is not None and target.entry.is_file and matches(member.entry.path, glob):
                yield member.entry.path

    def members_at(self, paths: Iterable[str]) -> dict[str, Member]:
        """Returns what a task gets that is given these paths, by the path at which it finds each.

        A directory brings all that is below it. A link that is named itself, and any hard link, becomes its file.
        Errors: KeyError with a path that the tree lacks.
        """
        found: dict[str, Member] = {}
        for path in paths:
            top = self._resolved(names.escaped(path))
            if top is None:
                raise KeyError(path)
            found[path] = top
            # "0" follows "/" among the characters.
            first, stop = (bisect_left(self._names, top.entry.name + end) for end in "/0")
            for member in map(self._members.__getitem__, self._names[first:stop]):
                below = posixpath.join(path, member.entry.path.removeprefix(f"{top.entry.path}/"))
                found[below] = self._with_contents(member)
        return found

    def _resolved(self, name: str) -> Member | None:
        """Returns the file or directory that a name leads to; None if there is none in the tree."""
        member = self._members.get(name)
        for _ in range(_MOST_LINKS):
            if member is None or member.entry.kind != Kind.LINK:
                return member and self._with_contents(member)
            member = self._members.get(names.escaped(links.target_of(member.entry.path, member.entry.link_text) or ""))
        return None

    def _with_contents(self, member: Member) -> Member:
        """Returns the member that stores a file's contents, which of a hard link is the first one."""
        return self._members.get(member.entry.same_file, member)
