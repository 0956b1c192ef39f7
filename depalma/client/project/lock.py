"""A `pylock.toml` (PEP 751), which is the form that every source of Python packages is brought into."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit
from urllib.request import url2pathname

import tomli_w
from packaging.utils import canonicalize_name

from depalma.client.project.request import ProjectError, parse_toml
from depalma.common.files.package_files import is_needed

#: A table of `[[packages]]`.
Package = dict[str, Any]
#: The other keys do not change what is installed, and may name private indexes.
_USED_KEYS = ("name", "version", "marker", "wheels", "sdist", "archive", "directory", "vcs")
#: Markers have no words for true and false, so these stand in.
ALWAYS, NEVER = "os_name != ''", "os_name == ''"


def read_lock(text: str, base: Path, python: str, where: object) -> list[Package]:
    """Returns the packages that this Python needs on Linux. Their paths become absolute. Errors: ProjectError."""
    document = parse_toml(text, where)
    if not str(document.get("lock-version")).startswith("1."):
        raise ProjectError(f'{where} is not a lock that can be read: it needs lock-version = "1.0"')
    packages = []
    try:
        for given in document.get("packages", ()):
            package = {key: given[key] for key in _USED_KEYS if key in given}
            package["name"] = canonicalize_name(package["name"])
            if "marker" in package:
                package["marker"] = _with_default_groups(package["marker"], document.get("default-groups", ()))
            # Tasks get the hosts' own Depalma, which matches their agent.
            if package["name"] != "depalma" and is_needed(package.get("marker", ""), python):
                _make_paths_absolute(package, base)
                packages.append(package)
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise ProjectError(f"{where} has a package that cannot be read: {type(error).__name__}: {error}") from error
    return packages


def _with_default_groups(marker: str, groups: list[str]) -> str:
    """Returns a marker in which the conditions on extras and groups, which PDM writes, are replaced by constants.

    No extra counts as chosen, and the default groups do.
    """

    def decided(condition: re.Match[str]) -> str:
        is_chosen = condition["kind"] == "dependency_groups" and condition["name"] in groups
        holds = is_chosen != bool(condition["negated"])
        return ALWAYS if holds else NEVER

    condition = r"""["'](?P<name>[^"']*)["']\s+(?P<negated>not\s+)?in\s+(?P<kind>extras|dependency_groups)"""
    return re.sub(condition, decided, marker)


def _make_paths_absolute(package: Package, base: Path) -> None:
    """Turns a package's `file:` URLs and relative paths into absolute paths, in place."""
    for entry in (*file_entries(package), package.get("directory", {}), package.get("vcs", {})):
        if entry.get("url", "").startswith("file:"):
            entry["path"] = path_of(entry.pop("url"))
        if "path" in entry:
            entry["path"] = os.path.normpath(base / entry["path"])


def path_of(url: str) -> str:
    """Returns the path that a `file:` URL names."""
    return url2pathname(urlsplit(url).path)


def file_entries(package: Package) -> Iterator[dict[str, Any]]:
    """Yields the table of each wheel and archive of a package."""
    yield from package.get("wheels", ())
    yield from (package[key] for key in ("sdist", "archive") if key in package)


def file_name(entry: dict[str, Any]) -> str:
    """Returns the name of a wheel or an archive."""
    return str(entry.get("name") or os.path.basename(entry.get("path") or unquote(urlsplit(entry["url"]).path)))


def overlaid(base: list[Package], added: list[Package]) -> list[Package]:
    """Returns the packages of `base` together with the `added` ones.

    As with `uv run --with`, an added one wins where the versions differ.
    """
    # `torch 2.5.0` of PyPI must not replace the project's `2.5.0+cu121`. Directories and repositories always stay.
    releases = {_release(package) for package in base}
    own = {package["name"] for package in base if "directory" in package or "vcs" in package}
    changed = {package["name"] for package in added if _release(package) not in releases} - own
    unchanged = [package for package in base if package["name"] not in changed]
    return unchanged + [package for package in added if package["name"] in changed]


def _release(package: Package) -> tuple[str, str]:
    """Returns a package's name and its version without a local part such as `+cu121`."""
    return package["name"], package.get("version", "").partition("+")[0]


def lock_text(packages: list[Package]) -> str:
    """Returns the `pylock.toml` of these packages. Equal packages give an equal text."""
    ordered = sorted(packages, key=lambda package: package["name"])
    return tomli_w.dumps({"lock-version": "1.0", "created-by": "depalma", "packages": ordered})
