"""Reads an image's constraints and its index. uv would ignore those for pip, such as NGC's `constraint.txt`."""

from __future__ import annotations

import configparser
import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

import tomli

from depalma.common.files.public_indexes import is_public

DEFAULT_INDEX = "UV_DEFAULT_INDEX"
#: Stands for an agent's index with a login, which an image does not get. PyPI may have other packages of its names.
NO_INDEX = "none"
_INCLUDE = re.compile(r"(?:-c|-r|--constraint|--requirement)[=\s]*(\S+)")
_COMMENT_OR_HASHES = re.compile(r"(^|\s)(#|--hash).*")


def constraint_lines(prefix: str) -> Iterator[str]:
    """Yields the lines of all constraint files that apply to the Python with this `sys.prefix`. Errors: OSError."""
    of_pip = os.environ.get("PIP_CONSTRAINT") or _configured(prefix, "constraint")
    seen: set[Path] = set()
    for name in (*of_pip.split(), *os.environ.get("UV_CONSTRAINT", "").split()):
        yield from _lines(name, Path(), seen)


def index_of_pip(prefix: str) -> str:
    """Returns the index that the image gives pip in place of PyPI; empty if there is none."""
    return os.environ.get("PIP_INDEX_URL") or _configured(prefix, "index-url")


def extra_indexes_of_pip(prefix: str, uv: str, python: str) -> list[str]:
    """Returns the further indexes that the image gives pip, apart from those that everybody knows."""
    urls = (os.environ.get("PIP_EXTRA_INDEX_URL") or _configured(prefix, "extra-index-url")).split()
    return [url for url in urls if not is_public(url, uv, python)]


def has_index_for_uv() -> bool:
    """Returns whether the image gives uv an index in place of PyPI. A variable of ours would overrule it."""
    of_user = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    directories = of_user, *(os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":"), "/etc"
    named = os.environ.get("UV_CONFIG_FILE")
    for file in [named] if named else ["uv.toml", *(f"{directory}/uv/uv.toml" for directory in directories)]:
        with contextlib.suppress(OSError, ValueError):  # uv reports a file that is damaged.
            settings = tomli.loads(Path(file).read_text("utf-8"))
            has_default = any(one.get("default") for one in settings.get("index", ()) if isinstance(one, dict))
            if has_default or "index-url" in settings or "index-url" in settings.get("pip", {}):
                return True
    return bool(os.environ.get(DEFAULT_INDEX) or os.environ.get("UV_INDEX_URL"))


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
