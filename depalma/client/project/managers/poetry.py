"""Reads a `poetry.lock`. Poetry 2 has no export without a plugin, but its lock states all groups and markers.

If a project has no lock, the groups that `poetry install` installs become requirements that uv can resolve.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.credentials import with_login
from depalma.client.project.lock import ALWAYS, NEVER
from depalma.client.project.managers.pins import LockedFile, Pin, exported_pins
from depalma.client.project.managers.sources import poetry_login
from depalma.client.project.managers.tool import ask, unusable
from depalma.client.project.request import ProjectError, table_at

_CONSTRAINT = re.compile(r"([<>=!~^]*)\s*v?([0-9][\w.*+!-]*)")
_PLATFORM = re.compile(r"(!=|==?)?\s*(\w+)")
_REFERENCES = ("rev", "tag", "branch")
_KNOWN_KEYS = {
    "version", "extras", "markers", "python", "platform", "git", *_REFERENCES, "subdirectory", "path", "develop", "url",
    "optional",
}  # fmt: skip


class PoetryLock:
    """A `PinnedLock` with what `poetry install` installs: all groups that are not optional."""

    tool = "poetry"

    def __init__(self, file: Path, watched: WatchedFiles) -> None:
        self._file = file
        self._watched = watched
        self._lock = watched.toml(file)
        self._packages = self._lock.get("package", [])
        self._pyproject = watched.toml(file.with_name("pyproject.toml"))
        self._settings = table_at(self._pyproject, "tool", "poetry")
        self.requires_python = as_specifiers(self._lock["metadata"]["python-versions"])
        self.own_name = self._own_name()

    def _own_name(self) -> str:
        """Returns the name of the project's own package; empty if Poetry would not install one, or could not build
        it."""
        name: str = table_at(self._pyproject, "project").get("name") or self._settings.get("name", "")
        if not self._settings.get("package-mode", True) or not {"project", "build-system"} & self._pyproject.keys():
            return ""
        # Many projects are only scripts, and are installed with `--no-root`. Poetry cannot build those.
        module = canonicalize_name(name).replace("-", "_")
        places = [self._file.parent / top / f"{module}{suffix}" for top in (".", "src") for suffix in ("", ".py")]
        backend = table_at(self._pyproject, "build-system").get("build-backend", "poetry")
        if "packages" in self._settings or not backend.startswith("poetry") or any(map(Path.exists, places)):
            return name
        for place in places:
            self._watched.watch(place)
        return ""

    def environment(self) -> Path | None:
        """Returns the project's virtual environment, as `poetry env info` names it; None if there is none."""
        try:
            return Path(ask(self._file, "poetry", "env", "info", "--path"))
        except ProjectError:  # Poetry is not installed, or has made no environment yet.
            return None

    def files(self) -> Iterator[LockedFile]:
        """Yields the locked files of all packages with their hashes. Locks before version 2 list them in `metadata`."""
        for package in self._packages:
            before_version_2 = table_at(self._lock, "metadata", "files").get(package["name"], ())
            for file in package.get("files", before_version_2):
                yield LockedFile(package["name"], file["file"], file["hash"])

    def pins(self, python: str, extras: Sequence[str]) -> list[Pin]:
        """Returns the locked packages of all groups that are not optional, and of these extras.

        A stale lock is refused.
        """
        declared = {*table_at(self._pyproject, "dependency-groups"), *table_at(self._settings, "group")}
        declared |= {"main", "dev"} if "dev-dependencies" in self._settings else {"main"}
        groups = sorted(name for name in declared if not table_at(self._settings, "group", name).get("optional"))
        if not all("groups" in package for package in self._packages):
            return self._exported(groups, extras)
        if self._lock["metadata"]["content-hash"] != self._content_hash():
            raise unusable(self._file, "it is out of date, because pyproject.toml has changed", "Run `poetry lock`")
        for extra in extras:
            if canonicalize_name(extra) not in map(canonicalize_name, self._lock.get("extras", ())):
                raise ProjectError(f"{self._file} has no extra {extra!r}")

        pins = []
        for package in self._packages:
            given = package.get("markers", {})  # It is one marker for all groups, or a table with one for each.
            chosen = [name for name in package["groups"] if canonicalize_name(name) in map(canonicalize_name, groups)]
            markers = [given if isinstance(given, str) else given.get(name, "") for name in chosen]
            if markers:
                marker = " or ".join(f"({one})" for one in markers) if all(markers) else ""
                pins.append(self._pin(package)._replace(marker=_with_extras(marker, extras)))
        return pins

    def _exported(self, groups: list[str], extras: Sequence[str]) -> list[Pin]:
        """Returns the pins from `poetry export`.

        A lock of Poetry 1 needs that, because it does not say which groups need a package.
        """
        remedy = "The lock is of Poetry 1: `poetry lock` of Poetry 2 converts it, and keeps its versions"
        options = [f"--only={','.join(groups)}", *(f"--extras={extra}" for extra in extras)]
        text = ask(self._file, "poetry", "export", "--without-hashes", *options, remedy=remedy)
        indexes = {pin.requirement: pin.indexes for pin in map(self._pin, self._packages)}
        return [pin._replace(indexes=indexes.get(pin.requirement, pin.indexes)) for pin in exported_pins(text)]

    def _pin(self, package: dict[str, Any]) -> Pin:
        """Converts a package of `poetry.lock` into a requirement: a version with its index, or a URL."""
        name, source = canonicalize_name(package["name"]), package.get("source")
        release = f"{name}==={package['version']}"
        if source is None:
            return Pin(release)
        url = source["url"]
        if source["type"] == "legacy":
            return Pin(release, indexes=(with_login(url, *poetry_login(source["reference"], self._watched)),))
        if source["type"] == "git":
            url = url if "://" in url else f"ssh://{url.replace(':', '/', 1)}"  # It may be `git@server:path`.
            url = f"git+{url}@{source['resolved_reference']}"
        elif source["type"] in ("directory", "file"):
            url = (self._file.parent / url).resolve().as_uri()
        subdirectory = f"#subdirectory={source['subdirectory']}" if "subdirectory" in source else ""
        return Pin(f"{name} @ {url}{subdirectory}")

    def _content_hash(self) -> str:
        """Returns Poetry's hash of `pyproject.toml`. Poetry keeps it stable, since a change would outdate all locks."""
        project = table_at(self._pyproject, "project")
        project_keys = ("requires-python", "dependencies", "optional-dependencies")
        standard = {"project": {key: project[key] for key in project_keys if key in project}}
        if not re.search(r"@generated by Poetry 2\.[012]\.", self._watched.text(self._file)):
            standard["dependency-groups"] = table_at(self._pyproject, "dependency-groups")
        standard = {key: table for key, table in standard.items() if table}

        first_keys = ("dependencies", "source", "extras", "dev-dependencies")
        own = {key: self._settings[key] for key in (*first_keys, "group") if key in self._settings}
        content = standard | {"tool": {"poetry": own}} if standard else dict.fromkeys(first_keys) | own
        return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()


def _with_extras(marker: str, extras: Sequence[str]) -> str:
    """Returns a marker in which each condition on `extra` is replaced by a constant, according to the chosen extras."""

    def decided(condition: re.Match[str]) -> str:
        is_chosen = canonicalize_name(condition["name"]) in map(canonicalize_name, extras)
        return ALWAYS if is_chosen == (condition["operator"] == "==") else NEVER

    return re.sub(r"""\bextra\s*(?P<operator>[=!]=)\s*["'](?P<name>[^"']*)["']""", decided, marker)


def as_specifiers(constraint: str) -> str:
    """Translates Poetry's notation for versions of Python, such as `^3.10`, into the standard one."""

    def specifier(operator: str, version: str) -> str:
        if operator in ("^", "~"):
            fixed = version.split(".")[: 1 if operator == "^" else 2]
            return f">={version.removesuffix('.*')},=={'.'.join(fixed)}.*"
        return f"=={version}" if operator in ("", "=") else operator + version

    alternatives = [re.findall(r"([<>=!~^]*)\s*([0-9][\w.*]*)", one) for one in re.split(r"\|+", constraint)]
    return " || ".join(",".join(specifier(*part) for part in parts) for parts in alternatives)


class Groups(NamedTuple):
    """What a project of Poetry installs besides its own dependencies."""

    standard: list[str]  #: names in `[dependency-groups]`, which uv reads by itself
    requirements: list[str]  #: those of the groups in `[tool.poetry]`
    left_out: list[str]  #: the packages that no requirement can describe


def is_poetry_project(pyproject: dict[str, Any]) -> bool:
    """Returns whether a project has Poetry's settings, or its build backend and no settings of uv."""
    backend = str(table_at(pyproject, "build-system").get("build-backend"))
    has_backend = backend.startswith("poetry") and not table_at(pyproject, "tool", "uv")
    return has_backend or bool(table_at(pyproject, "tool", "poetry"))


def installed_groups(pyproject: dict[str, Any], directory: Path) -> Groups:
    """Returns the groups that are not optional, and those that they include."""
    settings, standard = table_at(pyproject, "tool", "poetry"), table_at(pyproject, "dependency-groups")
    declared = list(dict.fromkeys([*standard, *table_at(settings, "group"), "dev"]))
    names = [name for name in declared if not table_at(settings, "group", name).get("optional")]
    for name in names:  # The list grows meanwhile.
        included = table_at(settings, "group", name).get("include-groups")
        wanted = {canonicalize_name(str(one)) for one in included} if isinstance(included, list) else set()
        names += [other for other in declared if canonicalize_name(other) in wanted and other not in names]

    tables = [table_at(settings, "group", name, "dependencies") for name in names]
    tables += [table_at(settings, "dev-dependencies")] if "dev" in names else []
    groups = Groups([name for name in names if name in standard], [], [])
    for name, given in (entry for table in tables for entry in table.items() if entry[0] != "python"):
        try:
            alternatives = given if isinstance(given, list) else [given]
            groups.requirements.extend([_requirement(name, one, directory) for one in alternatives])
        except (ValueError, TypeError):
            groups.left_out.append(name)
    return groups


def untranslatable(dependencies: dict[str, Any]) -> list[str]:
    """Returns the packages in a table of Poetry that have keys of which its build backend tells uv nothing."""
    tables = [
        (name, one) for name, given in dependencies.items() for one in (given if isinstance(given, list) else [given])
    ]
    return [name for name, one in tables if isinstance(one, dict) and {key for key in one if one[key]} - _KNOWN_KEYS]


def _requirement(name: str, given: object, directory: Path) -> str:
    """Translates a dependency in Poetry's notation into a standard requirement.

    Errors: ValueError or TypeError if there is none.
    """
    table: dict[str, Any] = given if isinstance(given, dict) else {"version": given}
    if {key for key in table if table[key]} - _KNOWN_KEYS:  # Such are `source` and `allow-prereleases`.
        raise ValueError(name)
    extras = f"[{','.join(table['extras'])}]" if table.get("extras") else ""
    if url := _url(table, directory):
        wanted = f" @ {url}"
    else:
        wanted = ",".join(operator + version for operator, version in _comparisons(table.get("version", "*")))
    markers = [f"({table['markers']})"] if "markers" in table else []
    markers += [_platform_marker(table["platform"])] if table.get("platform", "") not in ("", "*") else []
    for operator, version in _comparisons(table.get("python", "*")):
        is_full = version.count(".") > 1 or operator in (">", "<=", "!=")  # To Poetry, 3.11.2 is above 3.11.
        markers.append(f"python{'_full' if is_full else ''}_version {operator} '{version}'")
    text = f"{name}{extras}{wanted}" + (f" ; {' and '.join(markers)}" if markers else "")
    return str(Requirement(text))


def _platform_marker(constraint: str) -> str:
    """Translates a constraint such as `linux || darwin` or `!=win32, !=darwin`. Errors: ValueError, TypeError."""
    alternatives = []
    for alternative in re.split(r"\|\|?", constraint):
        if _PLATFORM.sub("", alternative).strip(", "):
            raise ValueError(constraint)
        found = _PLATFORM.findall(alternative)
        conditions = [f"sys_platform {'!=' if operator == '!=' else '=='} '{name}'" for operator, name in found]
        alternatives.append(" and ".join(conditions))
    return f"({' or '.join(alternatives)})"


def _url(table: dict[str, Any], directory: Path) -> str:
    """Returns the URL of a dependency on a path, a Git repository or a file, in Poetry's notation; empty for one from
    an index.
    """
    url = str(table.get("url", ""))
    if "path" in table:
        url = Path(directory, table["path"]).resolve().as_uri()
    elif "git" in table:
        url = str(table["git"]).removeprefix("git+")
        url = url if "://" in url else f"ssh://{url.replace(':', '/', 1)}"  # It may be `git@server:path`.
        url = f"git+{url}" + next((f"@{table[key]}" for key in _REFERENCES if key in table), "")
    return f"{url}#subdirectory={table['subdirectory']}" if url and "subdirectory" in table else url


def _comparisons(constraint: str) -> Iterator[tuple[str, str]]:
    """Yields the operators and versions for a constraint such as `^1.2`. Errors: ValueError, TypeError."""
    if _CONSTRAINT.sub("", constraint).strip(", ") not in ("", "*"):  # Requirements have nothing like `||`.
        raise ValueError(constraint)
    for operator, version in _CONSTRAINT.findall(constraint):
        if operator not in ("^", "~"):
            yield ("==" if operator in ("", "=") else operator), version
            continue
        numbers = [int(part) for part in re.split(r"[^0-9.]", version)[0].rstrip(".").split(".")]
        first_above_zero = next((index for index, number in enumerate(numbers) if number), len(numbers) - 1)
        *kept, raised = numbers[: first_above_zero + 1 if operator == "^" else 2]
        yield ">=", version.removesuffix(".*")
        yield "<", ".".join(map(str, [*kept, raised + 1]))
