"""Symbolic links among transferred files: only those that stay inside their tree are sent or made.

A link is safe if it first climbs no higher than the top of the tree, and then only descends. If no link lies below
another, it climbs through real directories, and whatever it descends through is inside the tree again. So no chain of
safe links leads out, which is not true of `a/../..`: there `a` may be a link itself.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path


def target_of(name: str, text: str, root: str = "") -> str | None:
    """Returns the path in the tree that the link `name` with this text leads to; None if the link is not safe.

    `root` is a regular expression for the absolute path that the tree had when the link was made.
    """
    target = name.split("/")[:-1]
    if text.startswith("/"):
        inside = re.match(f"(?:{root})(?:/|$)", text) if root else None
        if inside is None:
            return None
        target, text = [], f"./{text[inside.end() :]}"
    steps = [step for step in text.split("/") if step not in ("", ".")]
    while target and steps[:1] == [".."]:
        del target[-1], steps[0]
    # On Windows a backslash separates too, and `C:` begins another root.
    if not text or ".." in steps or re.search(r"[\0\\]|^\w:", text):
        return None
    return "/".join(target + steps)


def text_for(name: str, target: str) -> str:
    """Returns the text of a link `name` that leads to a path in the same tree."""
    climb, descend = name.split("/")[:-1], target.split("/") if target else []
    while climb and descend and climb[0] == descend[0]:
        del climb[0], descend[0]
    return "/".join([".."] * len(climb) + descend) or "."


def make(root: Path, name: str, text: str) -> None:
    """Makes a link below a directory, after the files are there. Errors: OSError, also if it is not safe."""
    path = root / name
    is_below_a_link = any((root / parent).is_symlink() for parent in Path(name).parents[:-1])
    if is_below_a_link or target_of(name, text) is None:
        raise OSError(f"the link {name!a} would lead out of the directory")
    path.parent.mkdir(parents=True, exist_ok=True)
    try:
        path.symlink_to(Path(text))
    except OSError:
        # FAT has no links, and on Windows only administrators may make them.
        if os.path.lexists(path) or not (path.parent / text).is_file():
            raise
        shutil.copyfile(path.parent / text, path)
