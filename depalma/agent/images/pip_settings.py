"""Reads the settings that an image gives pip, such as NGC's `/etc/pip/constraint.txt`. uv would ignore them."""

from __future__ import annotations

import configparser
import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

from depalma.agent.images.uv_settings import OTHER_PACKAGE

_INCLUDE = re.compile(r"(?:-c|-r|--constraint|--requirement)[=\s]*(\S+)")
_INDEXES_OF_UV = ("UV_DEFAULT_INDEX", "UV_INDEX", "UV_INDEX_URL", "UV_EXTRA_INDEX_URL")
_COMMENT_OR_HASHES = re.compile(r"(^|\s)(#|--hash).*")


def constraint_lines(prefix: str) -> Iterator[str]:
    """Yields the lines of all constraint files that apply to the Python with this `sys.prefix`. Errors: OSError."""
    of_pip = os.environ.get("PIP_CONSTRAINT") or _configured(prefix, "constraint")
    seen: set[Path] = set()
    for name in (*of_pip.split(), *os.environ.get("UV_CONSTRAINT", "").split()):
        yield from _lines(name, Path(), seen)


def unused_index(prefix: str) -> Iterator[str]:
    """Yields a clause if pip has an index of its own. It does not quote the address, which may hold a login."""
    first = os.environ.get("PIP_INDEX_URL") or _configured(prefix, "index-url")
    extra = os.environ.get("PIP_EXTRA_INDEX_URL") or _configured(prefix, "extra-index-url")
    of_uv = " ".join(os.environ.get(name, "") for name in _INDEXES_OF_UV)
    if any(address.rstrip("/") not in of_uv for address in f"{first} {extra}".split()):
        yield f"the image's index for pip is not used, {OTHER_PACKAGE}"


def _configured(prefix: str, name: str) -> str:
    """Returns a setting of pip's configuration, in which later files win."""
    named = os.environ.get("PIP_CONFIG_FILE", "")
    if named == os.devnull:
        return ""
    of_user = ["~/.pip/pip.conf", f"{os.environ.get('XDG_CONFIG_HOME', '~/.config')}/pip/pip.conf"]
    parser = configparser.RawConfigParser()
    for path in ("/etc/xdg/pip/pip.conf", "/etc/pip.conf", *of_user, f"{prefix}/pip.conf", named):
        with contextlib.suppress(configparser.Error, UnicodeError):  # pip could not use such a file either.
            parser.read(os.path.expanduser(path))
    return parser.get("install", name, fallback=parser.get("global", name, fallback=""))


def _lines(name: str, directory: Path, seen: set[Path]) -> Iterator[str]:
    """Yields the requirements in a constraint file, and in the files that it includes, without comments.

    A URL is yielded as a `-c` line, for uv to fetch. `seen` has the files that were read, which stops cycles.
    """
    if name.startswith(("http://", "https://")):
        yield f"-c {name}"
        return
    path = Path(os.path.realpath(directory / name.removeprefix("file://")))
    if path in seen or not path.is_file():  # Derived images delete the file to lift the constraints.
        return
    seen.add(path)
    for raw_line in path.read_text("utf-8-sig", errors="replace").replace("\\\n", "").splitlines():
        line = _COMMENT_OR_HASHES.sub("", raw_line).strip()
        if included := _INCLUDE.fullmatch(line):
            yield from _lines(included[1], path.parent, seen)
        elif line and not line.startswith("-"):
            yield line
