"""Keeps a process from files and from other processes by Landlock, which needs no permission. Standard library only.

Landlock can only allow. So a path is hidden by allowing everything beside it and beside each directory above it; those
directories themselves can then be passed through, but neither listed nor added to.
"""

from __future__ import annotations

import contextlib
import os
import stat
import struct
from collections.abc import Iterable

from depalma.agent.monitor.namespaces import FRESH, HIDDEN, READ, call

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446  # the same on all architectures
_ASK_VERSION, _PATH_BENEATH = 1, 1
#: Versions: the first that guards the truncation of files (Linux 6.2); signals; named sockets.
USABLE, _SCOPES, _SOCKETS = 3, 6, 9
_EXECUTE, _WRITE_FILE, _READ_FILE, _READ_DIRECTORY, _TRUNCATE, _CONNECT = 1, 2, 4, 8, 1 << 14, 1 << 16
_ALL = (1 << 15) - 1
_READING = _EXECUTE | _READ_FILE | _READ_DIRECTORY
_OF_FILES = _EXECUTE | _WRITE_FILE | _READ_FILE | _TRUNCATE | _CONNECT
_SIGNALS = 2
_PR_SET_NO_NEW_PRIVS = 38


def version() -> int:
    """Returns the kernel's version of Landlock; 0 if it has none."""
    try:
        return call("syscall", _CREATE_RULESET, None, 0, _ASK_VERSION)
    except OSError:
        return 0


def restrict(view: dict[str, str]) -> None:
    """Confines the calling process to a view (`namespaces.py`), in which `FRESH` paths are hidden. Errors: OSError."""
    known = version()
    handled = _ALL | (_CONNECT if known >= _SOCKETS else 0)
    scopes = _SIGNALS if known >= _SCOPES else 0
    wanted = struct.pack("3Q", handled, 0, scopes)
    rules = call("syscall", _CREATE_RULESET, wanted, len(wanted), 0, about="Landlock")
    rights = {path: {HIDDEN: 0, FRESH: 0, READ: _READING}.get(access, handled) for path, access in view.items()}
    for path, allowed in {"/": handled, **rights}.items():
        _allow(rules, path, allowed, rights)
    call("syscall", _RESTRICT_SELF, rules, 0, about="Landlock")
    os.close(rules)


def allow_only(*, readable: Iterable[str], writable: Iterable[str]) -> None:
    """Confines the calling process to these paths, whose links are followed. Errors: OSError.

    Sockets and signals stay free. Landlock also leaves `stat` free, so the size and time of any file can be seen.
    """
    wanted = struct.pack("Q", _ALL)
    rules = call("syscall", _CREATE_RULESET, wanted, len(wanted), 0, about="Landlock")
    for paths, allowed in ((readable, _READING), (writable, _ALL)):
        for path in paths:
            try:
                _add_rule(rules, path, allowed, flags=0)
            except (FileNotFoundError, NotADirectoryError, PermissionError):
                continue  # What cannot be reached stays forbidden.
    call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    call("syscall", _RESTRICT_SELF, rules, 0, about="Landlock")
    os.close(rules)


def _allow(rules: int, path: str, allowed: int, rights: dict[str, int]) -> None:
    """Grants the rights `allowed` below a path, except below the paths that have their own entry in `rights`.

    A Landlock rule covers a whole subtree. So the path gets only the rights that all exceptions below it share, and its
    other entries get the rest one by one.
    """
    everywhere = allowed
    for other, its in rights.items():
        if other.startswith(path.rstrip("/") + "/"):
            everywhere &= its
    with contextlib.suppress(OSError):  # what is gone or cannot be reached stays forbidden
        if everywhere:
            _add_rule(rules, path, everywhere, flags=os.O_NOFOLLOW)  # a link may lead to what is hidden
        if everywhere != allowed:
            for name in os.listdir(path):
                if (below := os.path.join(path, name)) not in rights:
                    _allow(rules, below, allowed, rights)


def _add_rule(rules: int, path: str, allowed: int, *, flags: int) -> None:
    fd = os.open(path, os.O_PATH | flags)
    try:
        allowed &= -1 if stat.S_ISDIR(os.fstat(fd).st_mode) else _OF_FILES
        call("syscall", _ADD_RULE, rules, _PATH_BENEATH, struct.pack("=Qi", allowed, fd), 0)
    finally:
        os.close(fd)
