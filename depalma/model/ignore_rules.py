"""Which files of a directory are not sent: `.depalmaignore`, which has the syntax of a `.gitignore`. [pure]

`pathspec` does the matching. docs/code.md lists where the result differs from Git's.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from depalma.errors import ConfigError
from depalma.model.names import normalised

#: Always left out, unless the file takes it back.
JUNK = ("__pycache__/", "*.pyc", "*.pyo", "*.egg-info", ".*")
#: pathspec also applies a pattern to everything below a directory that it matches, so `!src` would take back
#: `src/.git`. But it prefers a pattern that matches the path itself, and this one matches every path.
_KEEP_ALL = "!*"
_NAMED_CLASS = re.compile(r"\[[^]]*(\[:[a-z]+:\])")


class IgnoreRules:
    """The patterns of one directory: `JUNK`, then `defaults`, then the lines of the file. The last match decides.

    Errors: ConfigError, which names the file and the line.
    """

    def __init__(self, lines: Iterable[str], file: object, *, defaults: Iterable[str] = ()) -> None:
        from pathspec import GitIgnoreSpec  # slow to import, and most processes only unpack archives

        patterns = [_KEEP_ALL, *JUNK, *defaults]
        for number, line in enumerate(lines, 1):
            pattern = normalised(line.lstrip())
            if pattern.startswith("#"):
                continue
            where = f"{file}: line {number}: {pattern}"
            if named_class := _NAMED_CLASS.search(pattern):  # pathspec would take its letters one by one
                raise ConfigError(f"{where}: {named_class[1]} is not supported; list the characters, as in [0-9]")
            try:
                GitIgnoreSpec.from_lines([_without_final_slash(pattern)], backend="simple")
            except (ValueError, re.error) as error:
                hint = "a range goes upwards, as in [a-z], and a backslash or a ! needs a character after it"
                raise ConfigError(f"{where}: this is not a valid pattern; {hint}") from error
            patterns.append(pattern)

        # pathspec is made for the paths of files: given `data/`, it lets `data/**` match the directory itself. So
        # directories are looked up by their bare path, in patterns of their own. The backend is named so that the
        # result does not depend on which optional packages are installed.
        for_files = [pattern for pattern in patterns if not _is_for_directories(pattern)]
        self._files = GitIgnoreSpec.from_lines(for_files, backend="simple")
        self._directories = GitIgnoreSpec.from_lines(map(_without_final_slash, patterns), backend="simple")

    def leaves_out(self, path: str, *, is_directory: bool) -> bool:
        """Returns whether a relative path is left out. The directories above it are for the caller to check."""
        spec = self._directories if is_directory else self._files
        # pathspec finds nothing below a directory with a line break in its name, not even hidden files.
        return spec.match_file(normalised(path).replace("\n", "\0"))


def _is_for_directories(pattern: str) -> bool:
    return pattern.rstrip().endswith("/")


def _without_final_slash(pattern: str) -> str:
    return pattern.rstrip().rstrip("/") if _is_for_directories(pattern) else pattern
