"""Symbolic links among transferred files: which of them stay inside their directory, and how they are made.

A link is safe if it first climbs no higher than the top of the directory, and then only descends. If no link lies below
another, it climbs through real directories, and whatever it descends through is inside the directory again. So no chain
of safe links leads out, which is not true of `a/../..`: there `a` may be a link itself.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Container
from pathlib import Path

_MAX_TEXT_BYTES = 4095


def target_of(name: str, text: str, root: str = "", directories: Container[str] = ()) -> str | None:
    """Returns the path in the directory that the link `name` with this text leads to; None if the link is not safe.

    A sender can tell more, and then has to send `safe_text`: `root` is a regular expression for the absolute path that
    the directory had when the link was made, and `directories` are names that are known not to be links.
    """
    if not text or "\0" in text or len(text.encode(errors="replace")) > _MAX_TEXT_BYTES:
        return None
    if os.name == "nt" and re.search(r"[\\:]", text):  # There a backslash separates too, and `C:` is another root.
        return None
    target = name.split("/")[:-1]
    if text.startswith("/"):
        inside = re.match(f"(?:{root})(?:/|$)", text) if root else None
        if inside is None:
            return None
        target, text = [], text[inside.end() :]
    has_descended = False
    for step in text.split("/"):
        if step == "..":
            if not target or (has_descended and "/".join(target) not in directories):
                return None
            target.pop()
        elif step not in ("", "."):
            target.append(step)
            has_descended = True
    return "/".join(target)


def destination_of(link: str) -> Path:
    """Returns the absolute path that a link on this machine names. If that is a link again, it is not followed."""
    written = Path(link).parent / os.readlink(link)
    return Path(os.path.normpath(os.path.join(os.path.realpath(written.parent), written.name)))


def safe_text(name: str, text: str, target: str) -> str:
    """Returns a text for the link `name` that leads safely to `target`: its own `text` if that does."""
    return text if target_of(name, text) == target else text_for(name, target)


def text_for(name: str, target: str) -> str:
    """Returns the shortest relative text for a link `name` to `target`. Both are relative to the same root."""
    climb, descend = name.split("/")[:-1], target.split("/") if target else []
    while climb and descend and climb[0] == descend[0]:
        del climb[0], descend[0]
    return "/".join([".."] * len(climb) + descend) or "."


def make(root: Path, name: str, text: str) -> None:
    """Creates a symbolic link below `root`, with its parent directories. Call it after the files are there.

    Errors: OSError, also if it is not safe.
    """
    path = root / name
    is_below_a_link = any((root / parent).is_symlink() for parent in Path(name).parents[:-1])
    if is_below_a_link or target_of(name, text) is None:
        raise OSError(f"the link {name!a} would lead out of the directory")
    path.parent.mkdir(parents=True, exist_ok=True)
    create(str(root), name, text)


def create(root: str, name: str, text: str) -> None:
    """Creates a symbolic link, or a copy of the file that it leads to if the system allows no links.

    The link's directory must exist, and must not be reached through another link. Errors: OSError.
    """
    path = Path(root, name)
    try:
        path.symlink_to(text.replace("/", os.sep))
    except OSError:
        # FAT has no links, and on Windows only administrators may make them.
        original = Path(os.path.realpath(path.parent / text))
        if os.path.lexists(path) or not original.is_relative_to(os.path.realpath(root)) or not original.is_file():
            raise
        shutil.copyfile(original, path)
