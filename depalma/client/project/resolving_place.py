"""Keeps uv out of the user's directories while it resolves.

To learn a version or dependencies that `pyproject.toml` does not state, uv runs the package's build backend in the
package's directory. So these packages are looked for beforehand, and uv gets copies of them.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from depalma.client.project.clean_copy import CleanCopy, clean_copy
from depalma.client.project.lock import Package, file_entries, path_of
from depalma.client.project.request import table_at
from depalma.client.project.workspace import members_of, pyproject_of, workspace_around

#: uv needs these fields of a package.
_RESOLVED_FIELDS = frozenset({"version", "dependencies", "optional-dependencies", "requires-python"})
_READ_BY_UV = ("pyproject.toml", "uv.lock", "uv.toml", ".python-version")
#: What stands before and after the path in a requirement such as `-e lab @ ./lab[gpu] ; os_name == "posix"`.
_BEFORE_PATH = re.compile(r"^\s*((-e|--editable)[\s=]*)?([\w.-]+\s*(\[[^\]]*\])?\s*@\s*)?")
_AFTER_PATH = re.compile(r"(\[[^\]/]*\])?\s*((;|\s#|#egg=|#subdirectory=).*)?$")


class ResolvingPlace:
    """Translates between the user's paths and those that uv sees. Without a copy, they are the same."""

    def __init__(self, copy: CleanCopy | None = None, packages: Iterable[Path] = ()) -> None:
        self._copy = copy
        self._moved: dict[str, str] = {}  #: for each path or URL of a package, that of its copy
        for package in packages:
            place = self.of(package)
            self._moved |= {str(package): str(place), package.as_uri(): place.as_uri()}
            self._moved[f"file://{package}"] = place.as_uri()

    def of(self, original: Path) -> Path:
        """Returns the path to give to uv."""
        return self._copy.place_of(original) if self._copy else original

    def redirect(self, file: Path) -> None:
        """Makes the absolute paths of packages in a temporary file lead to their copies."""
        if not self._moved or not os.path.isfile(file):
            return
        paths = "|".join(map(re.escape, sorted(self._moved, key=len, reverse=True)))
        text = file.read_text("utf-8", "surrogateescape")
        changed = re.sub(rf"""(?<![^\s"'=@])({paths})(?=/?([\s"'\[;#]|$))""", lambda path: self._moved[path[1]], text)
        file.unlink()  # It may be a link, by which uv would find its way back to the user's directory.
        file.write_text(changed, "utf-8", "surrogateescape")

    def with_original_paths(self, packages: list[Package]) -> list[Package]:
        """Returns the packages that uv has found, as if it had run in the user's directory."""
        for package in packages:
            for entry in (*file_entries(package), package.get("directory", {}), package.get("vcs", {})):
                if self._copy and "path" in entry:
                    entry["path"] = str(self._copy.original_of(Path(entry["path"])))
        return packages


@contextmanager
def resolving_place(directory: Path, mentions: object, root: str) -> Iterator[ResolvingPlace]:
    """Yields the paths for one call of uv in `directory`, so that uv does not write into the user's directories.

    Local packages whose build backend uv would run are copied to a temporary place. They are found through `mentions`,
    the requirements and settings of that call, as texts in any lists and tables. Errors: ConfigError, OSError.
    """
    paths = _reachable(_paths_in(mentions, directory))
    packages = sorted(filter(_is_package, paths))
    computed = list(filter(_needs_backend, packages))
    if not computed:
        yield ResolvingPlace()
        return
    # A package behind a link is copied where it really is, since its neighbours and its repository are there.
    real = {package.resolve() for package in computed}
    with clean_copy(real, root) as copy:
        place = ResolvingPlace(copy, packages)
        for package in sorted({directory, *packages, *real}):
            copy.open(package)
            for name in _READ_BY_UV:
                copy.bring(package / name)
                place.redirect(place.of(package / name))
        for path in paths - set(packages):
            copy.bring(path)
            copy.bring(path.resolve())
        for package in reversed(computed):
            copy.lead_to_copy(package)
        yield place


def _reachable(first: Iterable[Path]) -> set[Path]:
    """Returns these paths, and transitively the local dependencies and workspace members of their packages."""
    found: set[Path] = set()
    waiting = list(first)
    while waiting:
        path = waiting.pop()
        if path in found:
            continue
        found.add(path)
        if document := pyproject_of(path):
            project, settings = table_at(document, "project"), table_at(document, "tool", "uv")
            mentions = [project.get("dependencies"), project.get("optional-dependencies")]
            mentions += [document.get("dependency-groups"), settings]
            waiting += [*_paths_in(mentions, path), *members_of(path), workspace_around(path)]
    return found


def _paths_in(value: Any, base: Path, key: str = "") -> Iterator[Path]:
    """Yields the existing paths that requirements or settings name, at any depth of lists and tables."""
    if isinstance(value, dict):
        for name in value.keys() - {"workspace", "cache-keys", "build-backend"}:
            yield from _paths_in(value[name], base, name)
    elif isinstance(value, list):
        for one in value:
            yield from _paths_in(one, base, key)
    elif isinstance(value, str):
        text = value if key in ("path", "find-links", "url") else path_in_requirement(value)
        if text and os.path.exists(base / text):
            yield Path(os.path.normpath(base / text))


def path_in_requirement(line: str) -> str:
    """Returns the path that a line of requirements may name; empty if it has only the name of a package."""
    rest = _BEFORE_PATH.sub("", line)
    text = _AFTER_PATH.sub("", rest).strip("\"'")
    text = os.path.expandvars(re.sub(r"(file:/*)?\$\{PROJECT_ROOT\}|\{root:uri\}", ".", text))
    if text.startswith("file:"):
        return path_of(text) if text.startswith("file:/") else unquote(text.removeprefix("file:"))
    is_name = rest == line.lstrip() and not text.startswith(".") and not re.search(r"[/\\]", text)
    return "" if is_name else text


def _is_package(path: Path) -> bool:
    return any(os.path.isfile(path / name) for name in ("pyproject.toml", "setup.py"))


def _needs_backend(package: Path) -> bool:
    """Returns whether uv would run a package's build backend to learn its version or dependencies."""
    document = pyproject_of(package)
    if project := table_at(document, "project"):
        return any(field in project.get("dynamic", ()) for field in _RESOLVED_FIELDS)
    return "build-system" in document or any((package / name).exists() for name in ("setup.py", "setup.cfg"))
