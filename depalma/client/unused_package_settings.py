"""Names the user's settings that choose packages at home, but not in an image, where a host resolves them."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from depalma.client.image_packages import packages_of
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
_CHOOSING_VARIABLES = (
    "UV_DEFAULT_INDEX",
    "UV_INDEX",
    "UV_INDEX_URL",
    "UV_EXTRA_INDEX_URL",
    "UV_FIND_LINKS",
    "UV_TORCH_BACKEND",
    "UV_EXCLUDE_NEWER",
    "UV_CONSTRAINT",
    "UV_OVERRIDE",
)
_CHOOSING_FOR_PIP = ("index-url", "extra-index-url", "find-links", "constraint")


def unused_settings_warning(request: ProjectRequest, script: Path | None = None) -> str:
    """Returns the warning for a request with an image; empty if there is none. It quotes no address or login.

    `script` is the file that has the request's inline metadata. Errors: ConfigError.
    """
    names = set(map(package_name, packages_of(request)))
    unused = list(_unused_settings(request, script, names)) if names else []
    if not unused:
        return ""
    return (
        f"packages for an image come from the hosts' index, without {' or '.join(unused)}, so the job may get other "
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
    if inherited_image():  # The other settings are then those of an image.
        return
    yield from (f"your {name}" for name in _CHOOSING_VARIABLES if os.environ.get(name))
    for file in _files_of_this_machine():
        with suppress(ConfigError):
            if _chooses(watched.toml(file), names):
                yield str(file)
    with suppress(ConfigError):
        yield from (f"pip's {name}" for name in _CHOOSING_FOR_PIP if pip_setting(name, watched))


def _files_of_this_machine() -> list[Path]:
    """Returns the files with the settings of the user and of the system."""
    if named := os.environ.get("UV_CONFIG_FILE"):
        return [Path(named)]
    of_user = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return [Path(directory, "uv/uv.toml") for directory in (of_user, "/etc")]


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
