"""Finds the indexes that pip would use. uv ignores pip's settings, but many labs name their mirror only there."""

from __future__ import annotations

import configparser
import os
import re
import sys
from collections.abc import Iterable
from pathlib import Path

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.request import ProjectError

#: How requirements, uv's settings and a script's metadata replace PyPI.
_CHOICE_OF_INDEX = re.compile(r"(?m)^\s*(-i|(--)?(index-url|no-index))|^[^#\n]*\bdefault\s*=\s*true")
_INDEX_OPTION = r"(?m)^[ \t]*(-[if]|--((extra-)?index-url|find-links|no-index))"


def pip_index_variables(watched: WatchedFiles, texts: Iterable[str] = ()) -> dict[str, str]:
    """Returns the environment variables that make uv use the package index that pip is configured for.

    uv ignores pip's settings. The result is empty if uv's variables, the files that were read so far, or one of `texts`
    choose an index. Errors: ConfigError.
    """
    if os.environ.get("UV_DEFAULT_INDEX") or os.environ.get("UV_INDEX_URL"):
        return {}
    settings = [Path(path) for path in watched.fingerprints if path.endswith((".toml", ".txt", ".in"))]
    if any(_CHOICE_OF_INDEX.search(text) for text in (*texts, *map(watched.text, settings))):
        return {}
    index = pip_setting("index-url", watched)
    return {"UV_DEFAULT_INDEX": index} if index else {}


def names_index(requirements: str) -> bool:
    """Returns whether a requirements file says where packages come from."""
    return bool(re.search(_INDEX_OPTION, requirements))


def pip_setting(name: str, watched: WatchedFiles) -> str:
    """Returns a setting such as `index-url` from pip's variable or files; empty if unset. Errors: ConfigError."""
    if value := os.environ.get(f"PIP_{name.upper().replace('-', '_')}"):
        return value
    settings = configparser.RawConfigParser()
    for file in _configuration_files():
        try:
            settings.read_string(watched.text(file))
        except configparser.Error:  # Its message quotes the line, which may have a password.
            raise ProjectError(f"{file} is not a valid configuration of pip; `pip config list` says why") from None
    for section in ("install", "global"):
        for key in (name, name.replace("-", "_")):
            if settings.has_option(section, key):
                return settings.get(section, key).strip()
    return ""


def _configuration_files() -> list[Path]:
    """Returns pip's files. Later ones override earlier ones."""
    named = os.environ.get("PIP_CONFIG_FILE", "")
    if named == os.devnull:
        return []
    of_system = [Path("/etc/xdg/pip/pip.conf"), Path("/etc/pip.conf")]
    of_environment = Path(sys.prefix, "pip.conf")
    if os.path.isfile(named):
        return [*of_system, of_environment, Path(named)]
    home = Path(os.path.expanduser("~"))
    configuration = Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config")
    return [*of_system, home / ".pip/pip.conf", configuration / "pip/pip.conf", of_environment]
