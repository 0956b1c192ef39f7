"""Refuses packages for an image that a project's or a script's settings would choose, since hosts do not read these."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from depalma.client.image_packages import is_exact, packages_of
from depalma.client.project.cache import WatchedFiles
from depalma.client.project.pip_index import names_index, pip_setting
from depalma.client.project.request import ProjectRequest, inherited_image, parse_toml, table_at
from depalma.client.project.uv_files import read_settings
from depalma.errors import ConfigError
from depalma.model.images import package_name

#: The keys of uv's settings that say where packages come from, or which versions do.
_CHOOSING_KEYS = (
    "index-url",
    "extra-index-url",
    "find-links",
    "no-index",
    "torch-backend",
    "exclude-newer",
    "constraint-dependencies",
    "override-dependencies",
)
_INDEX_VARIABLES = ("UV_DEFAULT_INDEX", "UV_INDEX", "UV_INDEX_URL", "UV_EXTRA_INDEX_URL")


def refuse_unused_settings(request: ProjectRequest, script: Path | None = None) -> None:
    """Raises ConfigError if a request with an image leaves a choice to such settings. It quotes no address or login.

    `script` is the file that has the request's inline metadata.
    """
    packages = packages_of(request)
    names = set(map(package_name, packages)).difference(map(package_name, filter(is_exact, packages)))
    if names and (unused := list(_unused_settings(request, script, names))):
        raise ConfigError(
            f"packages for an image are chosen without {' or '.join(unused)}, so the job may get other ones than you "
            f"do; name exact versions or addresses, as in '{min(names)}==VERSION' or '{min(names)} @ URL'"
        )


def warning_of_own_index(request: ProjectRequest) -> str:
    """Returns a warning if this machine has an index that the hosts may lack. It may be a mirror, so it is no error."""
    if inherited_image() or all(map(is_exact, packages_of(request))):
        return ""
    watched, found = WatchedFiles(), [f"your {name}" for name in _INDEX_VARIABLES if os.environ.get(name)]
    of_user = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    named = os.environ.get("UV_CONFIG_FILE")
    for file in [named] if named else [f"{of_user}/uv/uv.toml", "/etc/uv/uv.toml"]:
        with suppress(ConfigError):
            found += [file] if _chooses(watched.toml(Path(file)), ()) else []
    with suppress(ConfigError):
        found += [f"pip's {name}" for name in ("index-url", "extra-index-url") if pip_setting(name, watched)]
    if not found:
        return ""
    return (
        f"packages for an image come from the hosts' index, without {' or '.join(found)}, so the job may get other "
        "ones than you do; name exact versions, or addresses as in 'NAME @ URL'"
    )


def _unused_settings(request: ProjectRequest, script: Path | None, names: Collection[str]) -> Iterator[str]:
    """Yields a phrase for each place whose settings may choose one of the named packages or their dependencies."""
    watched, directories = WatchedFiles(), [Path(request.root or request.here)]
    if table_at(parse_toml(request.script_metadata or "", "the script's metadata"), "tool", "uv"):
        yield "the script's [tool.uv]"
    if script and request.script_metadata is not None:
        directories.append(script.parent)
        if os.path.isfile(f"{script}.lock"):
            yield f"{script.name}.lock"
    with suppress(ConfigError, OSError):  # A damaged file chooses nothing at home either.
        if any(_chooses(read_settings(directory.absolute(), watched), names) for directory in directories):
            yield "your project's settings for uv"
    with suppress(ConfigError):
        if names_index(watched.text(directories[0] / "requirements.txt")):
            yield "the indexes of requirements.txt"
        pyproject = watched.toml(directories[0] / "pyproject.toml")
        if any(table_at(pyproject, "tool", tool).get("source") for tool in ("poetry", "pdm")):
            yield "the sources of pyproject.toml"


def _indexes_of(settings: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns the tables `[[index]]`."""
    indexes = settings.get("index")
    return [one for one in indexes if isinstance(one, dict)] if isinstance(indexes, list) else []


def _chooses(settings: dict[str, Any], names: Collection[str]) -> bool:
    """Returns whether uv's settings bear on these packages. An explicit index serves only those with a source."""
    return (
        any(settings.get(key) or table_at(settings, "pip").get(key) for key in _CHOOSING_KEYS)
        or any(not index.get("explicit") for index in _indexes_of(settings))
        or any(package_name(name) in names for name in table_at(settings, "sources"))
    )
