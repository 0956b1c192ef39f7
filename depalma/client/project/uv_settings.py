"""The settings that a project has for uv, in `uv.toml` or `[tool.uv]`. A `pylock.toml` carries none of them."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any

import tomli_w
from packaging.utils import canonicalize_name

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.request import table_at
from depalma.files.package_files import is_needed
from depalma.model.projects import BuildSettings

#: The settings whose values may be paths, which are relative to the file.
_LOCATIONS = ("url", "index-url", "extra-index-url", "find-links", "cache-dir")
#: An index of PyTorch, or a mirror of one.
_PYTORCH_INDEX = r"https://download\.pytorch\.org/.*|.*/whl/(nightly/)?(cpu|xpu|cu[0-9]+|rocm[0-9.]+)/?"


def read_settings(workspace: Path, watched: WatchedFiles) -> dict[str, Any]:
    """Returns the nearest settings in or above a directory, with absolute paths. Errors: ConfigError."""
    for directory in (workspace, *workspace.parents):
        pyproject = directory / "pyproject.toml"
        # A file without uv's table is not parsed, so that a mistake in an unrelated one stops no job.
        has_table = os.access(pyproject, os.R_OK) and b"tool.uv" in pyproject.read_bytes()
        settings = table_at(watched.toml(pyproject), "tool", "uv") if has_table else {}
        settings |= watched.toml(directory / "uv.toml")
        if settings:
            return {key: _with_absolute_paths(key, value, directory) for key, value in settings.items()}
    return {}


def _with_absolute_paths(key: str, value: Any, directory: Path) -> Any:
    """Returns a setting of uv with its relative paths resolved against the directory of its file."""
    if isinstance(value, dict) and key in ("pip", "index"):
        return {name: _with_absolute_paths(name, one, directory) for name, one in value.items()}
    if isinstance(value, list):
        return [_with_absolute_paths(key, one, directory) for one in value]
    if key in _LOCATIONS and isinstance(value, str) and "://" not in value:
        return str(directory / value)
    return value


def settings_for_hosts(settings: dict[str, Any], python: str, requirements: str = "") -> str:
    """Returns a table `[tool.uv]` with which uv resolves only for Linux and one minor version of Python.

    Otherwise uv also solves for all later versions, which old pins seldom allow.
    """
    minor = ".".join(python.rstrip("t").split(".")[:2])
    marker = f"sys_platform == 'linux' and python_version == '{minor}'"
    own = settings.get("environments", [])
    fitting = [one for one in ([own] if isinstance(own, str) else own) if is_needed(one, python)]
    table = {key: value for key, value in settings.items() if key not in ("workspace", "sources")}
    table["environments"] = [f"({one}) and {marker}" for one in fitting] or [marker]

    # PyTorch's indexes have old copies of common packages, so all indexes are compared, as pip does. With a private
    # index, that would let anybody replace its packages by publishing their names on PyPI.
    extra_indexes = re.findall(r"""(?m)^\s*--extra-index-url[\s="']+([^\s"']+)""", requirements)
    has_others = {"index", "extra-index-url"} & {*table, *table_at(table, "pip")}
    if extra_indexes and not has_others and all(re.fullmatch(_PYTORCH_INDEX, url) for url in extra_indexes):
        table.setdefault("index-strategy", "unsafe-best-match")
    return tomli_w.dumps({"tool": {"uv": table}})


def build_settings(settings: dict[str, Any], package: str) -> BuildSettings:
    """Returns how `uv sync` would build a package."""

    def of_package(key: str) -> Any:
        return {str(canonicalize_name(name)): value for name, value in table_at(settings, key).items()}.get(package, {})

    not_isolated = {str(canonicalize_name(name)) for name in settings.get("no-build-isolation-package", ())}
    extra = [{"requirement": one} if isinstance(one, str) else one for one in of_package("extra-build-dependencies")]
    for_backend = table_at(settings, "config-settings") | of_package("config-settings-package")
    return BuildSettings(
        isolated=not settings.get("no-build-isolation") and package not in not_isolated,
        requires=tuple(one["requirement"] for one in extra if not one.get("match-runtime")),
        requires_locked=tuple(one["requirement"] for one in extra if one.get("match-runtime")),
        variables=of_package("extra-build-variables"),
        config_settings=tuple(
            f"{key}={value}"
            for key, values in for_backend.items()
            for value in (values if isinstance(values, list) else [values])
        ),
    )
