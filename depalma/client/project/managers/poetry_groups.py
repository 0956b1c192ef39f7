"""The groups that `poetry install` installs, as requirements that uv can resolve if the project has no lock."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from depalma.client.project.request import table_at

_CONSTRAINT = re.compile(r"([<>=!~^]*)\s*v?([0-9][\w.*+!-]*)")
_PLATFORM = re.compile(r"(!=|==?)?\s*(\w+)")
_REFERENCES = ("rev", "tag", "branch")
_KNOWN_KEYS = {
    "version", "extras", "markers", "python", "platform", "git", *_REFERENCES, "subdirectory", "path", "develop", "url",
    "optional",
}  # fmt: skip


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
