"""Which Python a project has."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from pathlib import Path

from packaging.specifiers import InvalidSpecifier, SpecifierSet

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.request import ProjectError

_MINOR_VERSIONS = range(8, 30)
#: For `3.14t`, `uv python pin` writes `3.14+freethreaded`, or a whole name like `cpython-3.14.0+freethreaded-linux-…`.
_PINNED = r"(?m)^\s*(?:c?python[-@]?)?(3\.([0-9]+)(?:\.[0-9]+)?t?)\b(\S*)"


def choose_python(
    asked: str, directories: Sequence[Path], requires: object, watched: WatchedFiles, environment: Path | None = None
) -> str:
    """Returns the version that was `asked` for, or that of `.python-version` or `.venv`, or one that fits.

    `directories` are the project's, and those above it in its workspace. `requires` may have alternatives, which
    `||` separates. `environment` is the project's virtual environment, if that is not `.venv`. Errors: ConfigError.
    """
    allowed = _alternatives(requires)
    # If any patch release of a version fits, then the first, the last, or one that the text names does.
    patches = {"0", "99", *re.findall(r"3\.[0-9]+\.([0-9]+)", str(requires))}
    fitting = [
        minor for minor in _MINOR_VERSIONS if any(f"3.{minor}.{patch}" in one for patch in patches for one in allowed)
    ]
    if not fitting:
        raise ProjectError(f"requires-python is {requires!r}, which no Python from 3.{_MINOR_VERSIONS[0]} on fits")

    if asked:
        if int(asked.split(".")[1].rstrip("t")) not in fitting:
            raise ProjectError(f"Python {asked} cannot be used, because the project needs {requires or '3.8 or later'}")
        return asked
    for directory in directories:
        file = directory / ".python-version"
        # The file may also name an environment of pyenv, and then has no version.
        pinned = re.search(_PINNED, watched.text(file))
        if pinned and int(pinned[2]) not in fitting:
            raise ProjectError(
                f"{file} asks for Python {pinned[1]}, but the project needs {requires or '3.8 or later'}"
            )
        if pinned:
            return pinned[1] + ("t" if "+freethreaded" in pinned[3] and not pinned[1].endswith("t") else "")
    for prefix in filter(None, [environment, *(directory / ".venv" for directory in directories)]):
        used = re.search(r"(?m)^version(?:_info)? = 3\.([0-9]+)", watched.text(prefix / "pyvenv.cfg"))
        if used and int(used[1]) in fitting:
            return f"3.{used[1]}"
    # The caller's own version is preferred, since functions cannot be sent to another version.
    return f"3.{min(fitting, key=lambda minor: abs(minor - sys.version_info.minor))}"


def _alternatives(requires: object) -> list[SpecifierSet]:
    """Parses a `requires-python`, whose alternatives `||` separates. Errors: ProjectError."""
    try:
        return [SpecifierSet(one) for one in str(requires or "").split("||")]
    except InvalidSpecifier:
        raise ProjectError(f'requires-python is {requires!r}, but must be like ">=3.12"') from None
