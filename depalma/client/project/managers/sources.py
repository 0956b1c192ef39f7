"""The indexes and logins that Poetry and PDM have in their own settings."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path
from typing import Any

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.credentials import with_login
from depalma.client.project.request import table_at
from depalma.common.files.public_indexes import pypi_url


def poetry_login(source: str, watched: WatchedFiles) -> tuple[str, str]:
    """Returns the user and password of one of Poetry's sources, from its variables or from `auth.toml`."""
    directory = Path(os.environ.get("POETRY_CONFIG_DIR") or _configuration_directory("pypoetry"))
    stored = table_at(watched.toml(directory / "auth.toml"), "http-basic", source)
    prefix = f"POETRY_HTTP_BASIC_{re.sub('[^A-Z0-9]', '_', source.upper())}_"
    user, password = (os.environ.get(prefix + key.upper(), stored.get(key, "")) for key in ("username", "password"))
    # With a password in the keyring, the file has only the name. That must not hide an entry of `.netrc`.
    return (user, password) if password or not stored else ("", "")


def pdm_sources(directory: Path, watched: WatchedFiles) -> list[dict[str, Any]]:
    """Returns a project's sources together with those of `pdm config`. Each `url` has its login.

    The list is empty if there is only PyPI.
    """
    sources: dict[str, dict[str, Any]] = {"pypi": {}}
    of_user = Path(os.environ.get("PDM_CONFIG_FILE") or _configuration_directory("pdm") / "config.toml")
    for file in (of_user, directory / "pdm.toml"):
        for key, value in table_at(watched.toml(file), "pypi").items():
            if isinstance(value, dict):
                sources.setdefault(key, {}).update(value)
            else:
                sources["pypi"][key] = value
    for key in ("url", "username", "password"):
        if value := os.environ.get(f"PDM_PYPI_{key.upper()}"):
            sources["pypi"][key] = value
    for source in table_at(watched.toml(directory / "pyproject.toml"), "tool", "pdm").get("source", ()):
        sources[source["name"]] = sources.pop(source["name"], {}) | source
    if len(sources) > 1:  # Its place in the order matters then.
        sources["pypi"].setdefault("url", pypi_url())

    found = [source for source in sources.values() if "url" in source]
    for source in found:
        login = (os.path.expandvars(source.get(key, "")) for key in ("username", "password"))
        url = source["url"].replace("file:///${PROJECT_ROOT}", directory.as_uri())
        source["url"] = with_login(os.path.expandvars(url), *login)
    return found


def _configuration_directory(tool: str) -> Path:
    """Returns where Poetry or PDM has the user's settings."""
    usual = "~/Library/Application Support" if sys.platform == "darwin" else os.environ.get("APPDATA", "~/.config")
    return Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser(usual), tool)
