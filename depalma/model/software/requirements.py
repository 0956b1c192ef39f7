"""Checks the requirements files of the code log, which every user can read and other machines resolve too. [pure]"""

from __future__ import annotations

import re

from depalma.errors import DepalmaError
from depalma.model.text import saved_text

_MAX_BYTES = 1024 * 1024
_LOCAL_OPTIONS = ("-r", "--requirement", "-c", "--constraint", "-e", "--editable")
#: A URL with a password, or with a lone name, which may be a token. `${VARIABLE}` in its place is no secret.
_LOGIN = re.compile(r"https?://(?![^/\s]*?(?<=[/:])\$\{\w+\}@)[^/\s]*@", re.IGNORECASE)
_RELATIVE_LINKS = re.compile(r"\s*(-f|--find-links)[\s=]*+(?![\"']?(/|\$|\w+:))")


class BadRequirements(DepalmaError):
    """The file names something that only this machine has, or its packages cannot be locked."""


def as_sent(data: bytes, where: str) -> bytes:
    """Returns a requirements file in plain UTF-8. Errors: BadRequirements for no package, a login or a local file."""
    if len(data) > _MAX_BYTES:
        raise BadRequirements(f"{where}: {len(data)} bytes given; allowed: at most {_MAX_BYTES}")
    try:
        text = saved_text.decode(data, where)
    except saved_text.BadText as error:
        raise BadRequirements(str(error)) from error
    if not any(line.strip() and not line.strip().startswith("#") for line in text.splitlines()):
        raise BadRequirements(f"{where}: names no requirement")
    for number, line in enumerate(text.splitlines(), 1):
        if _LOGIN.search(line):  # First, since the other refusals quote the line.
            raise BadRequirements(
                f"{where}, line {number}: it has a login, and every user can read this file; "
                "put the login into ~/.netrc, or write ${VARIABLE} in place of the password"
            )
        if _RELATIVE_LINKS.match(line):
            raise BadRequirements(f"{where}, line {number}: {line.strip()!r} given; allowed: an absolute path or a URL")
        word = line.strip().split(" ")[0].split("=")[0]
        if word in _LOCAL_OPTIONS or word[:2] in ("-r", "-c", "-e"):
            raise BadRequirements(f"{where}, line {number}: {line.strip()!r} given; other files are not sent along")
        if word.startswith((".", "~")) or (word.startswith("/") and not word.startswith("//")):
            raise BadRequirements(f"{where}, line {number}: {line.strip()!r} given; a path of this machine is not sent")
    return text.encode()
