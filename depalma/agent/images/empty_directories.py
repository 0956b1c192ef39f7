"""Tells when an image's empty directory is better made anew than linked. It runs in the launcher.

Neither is a perfect stand-in, and the task says which it has got. `tar` and `mv` take a link instead of its files, and
a new directory lacks what is written by the image's absolute path. A copy that is mounted over the original would be
worse than both: the original could not be removed, and would follow the copy when that is renamed.
"""

from __future__ import annotations

import os
import re

#: Files that only make Git keep their directory.
_PLACEHOLDERS = (".gitkeep", ".gitignore", ".keep")
_WORD_START, _WORD_END, _OPTIONS = r"(?<![^\s;&|(])", r"""["']?(?![^\s;|&)])""", r"(?: +-\S+)*"


def fails_with_link(shell_code: str, path: str) -> bool:
    """Returns whether a command would go wrong if the last part of `path`, as a relative name, were a link to it."""
    name = os.path.basename(path)
    if name not in shell_code:
        return False
    relative = rf""" +["']?(?:\./)?{re.escape(name)}"""
    commands = [
        rf"tar [^\n;|&]*(?<!-C)(?<!--directory){relative}/?",
        rf"(?:find|cp){_OPTIONS}{relative}",  # With a final slash, these follow the link.
        rf"mv{_OPTIONS}{relative}/?",
        rf"rm{_OPTIONS}{relative}/[\s;&]+mkdir",  # The link would stay in the way.
        rf"(?:cp|mv){_OPTIONS} +{re.escape(path)}/\S*{relative}/?",  # Source and target would be the same files.
    ]
    return any(re.search(_WORD_START + command + _WORD_END, shell_code) for command in commands)


def is_empty_tree(path: str) -> bool:
    """Returns whether this is a directory of the image with nothing but empty directories and placeholders."""
    is_hidden = os.path.basename(path).startswith(".")  # In a home, it may get logins, which must not be kept.
    if is_hidden or os.path.islink(path) or os.path.ismount(path) or not os.path.isdir(path):
        return False
    with os.scandir(path) as entries:
        return all(entry.name in _PLACEHOLDERS or is_empty_tree(entry.path) for entry in entries)
