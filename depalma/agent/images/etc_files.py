"""Gives an image the host's name resolution, and the task's account. It runs in the launcher."""

from __future__ import annotations

import os
import pwd

_COPIED = ("/etc/hosts", "/etc/resolv.conf")


class EtcFiles:
    """The host's part of an image's `/etc`. It has to be created before the root changes. Errors: OSError."""

    def __init__(self) -> None:
        self._copies = {path: _read(path) for path in _COPIED}
        self._account = _account_name()

    def write(self, image_user: str, further: dict[str, bytes]) -> None:
        """Writes the files into the image, and `further` ones by their paths. Errors: OSError."""
        for path, data in (self._copies | further).items():
            _replace(path, data)
        _add_account(self._account, home_of(image_user))


def _read(path: str) -> bytes:
    if not os.path.isfile(path):
        return b""
    with open(path, "rb") as file:
        return file.read()


def _replace(path: str, data: bytes) -> None:
    """Writes a new file at `path`. The old one is unlinked first, so that a symbolic link is not followed."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    if os.path.lexists(path):
        os.unlink(path)
    with open(path, "xb") as file:
        file.write(data)


def _account_name() -> str:
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return "user"


def _rows(path: str) -> list[list[str]]:
    return [line.split(":") for line in os.fsdecode(_read(path)).splitlines()]


def _add_account(name: str, home: str) -> None:
    """Adds the task's uid and gid to the image's passwd and group. Many programs, such as PyTorch, need a name."""
    uid, gid = str(os.getuid()), str(os.getgid())
    new_rows = {"/etc/passwd": [name, "x", uid, gid, "", home, "/bin/sh"], "/etc/group": [name, "x", gid, ""]}
    for path, new in new_rows.items():
        rows = _rows(path)
        if not any(row[2:3] == new[2:3] for row in rows):
            _replace(path, os.fsencode("".join(":".join(row) + "\n" for row in (*rows, new))))


def home_of(image_user: str) -> str:
    """Returns the home directory of the image's user, such as `app` or `1000:1000`. Errors: OSError.

    Docker gives `/` to a user that the image does not list, but that is read-only here.
    """
    user = image_user.partition(":")[0] or "0"
    accounts = [row for row in _rows("/etc/passwd") if len(row) == 7]
    return next((home for name, _, uid, _, _, home, _ in accounts if user in (name, uid)), "/tmp")
