"""Which files of a directory are not sent: `.gitignore`, and `.depalmaignore`, which has the same syntax. [pure]

`pathspec` does the matching. The result differs from Git's in these points:
- Blanks at the start of a line are dropped.
- `?` and `[…]` match one character, where Git matches one byte.
- Inside `[…]` a backslash is an ordinary character, and `[!…]` also matches a slash.
- A named class such as `[[:digit:]]`, a reversed range, a backslash at the end and a lone `!` are errors.
"""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Callable, Iterable
from functools import lru_cache

from depalma.errors import ConfigError
from depalma.model.text.names import normalised

#: Left out, unless the ignore file includes them again with `!`.
JUNK = ("__pycache__/", "*.pyc", "*.pyo", "*.egg-info", ".*")
#: pathspec also applies a pattern to everything below a directory that it matches, so `!src` would take back
#: `src/.git`. But it prefers a pattern that matches the path itself, and this one matches every path.
_KEEP_ALL = "!*"
_NAMED_CLASS = re.compile(r"\[[^]]*(\[:[a-z]+:\])")
_CLASSES = {"digit": "0-9", "lower": "a-z", "upper": "A-Z", "alpha": "a-zA-Z", "alnum": "a-zA-Z0-9"}
_NAMED_CLASSES = re.compile(rf"\[:({'|'.join(_CLASSES)}):\]")


class IgnoreRules:
    """The patterns of one directory: `JUNK`, then `defaults`, then the lines of the file. The last match decides.

    Errors: ConfigError, which names the file and the line.
    """

    def __init__(self, lines: Iterable[str], file: object, *, defaults: Iterable[str] = ()) -> None:
        from pathspec import GitIgnoreSpec  # slow to import, and most processes only unpack archives

        patterns = [_KEEP_ALL, *JUNK, *defaults, *checked_patterns(lines, file)]

        # pathspec is made for the paths of files: given `data/`, it lets `data/**` match the directory itself. So
        # directories are looked up by their bare path, in patterns of their own. The backend is named so that the
        # result does not depend on which optional packages are installed.
        for_files = [pattern for pattern in patterns if not _is_for_directories(pattern)]
        self._files = GitIgnoreSpec.from_lines(for_files, backend="simple")
        self._directories = GitIgnoreSpec.from_lines(map(_without_final_slash, patterns), backend="simple")

    def leaves_out(self, path: str, *, is_directory: bool) -> bool:
        """Returns whether a relative path is ignored. The caller has to check the directories above the path itself."""
        spec = self._directories if is_directory else self._files
        # pathspec finds nothing below a directory with a line break in its name, not even hidden files.
        return spec.match_file(normalised(path).replace("\n", "\0"))


def checked_patterns(lines: Iterable[str], file: object) -> list[str]:
    """Returns the patterns of a `.depalmaignore`. Errors: ConfigError, which names the file and the line."""
    patterns = []
    for number, line in enumerate(lines, 1):
        pattern = normalised(line.lstrip())
        if pattern.startswith("#"):
            continue
        where = f"{file}: line {number}: {pattern}"
        if named_class := _NAMED_CLASS.search(pattern):  # pathspec would take its letters one by one
            raise ConfigError(f"{where}: {named_class[1]} is not supported; list the characters, as in [0-9]")
        if _matcher(_without_final_slash(pattern)) is None:
            hint = "a range goes upwards, as in [a-z], and a backslash or a ! needs a character after it"
            raise ConfigError(f"{where}: this is not a valid pattern; {hint}")
        patterns.append(pattern)
    return patterns


class IgnoreFile:
    """One of the many ignore files of a tree. As in Git, a pattern that is not valid matches nothing.

    A usual `.gitignore` has 150 patterns, and pathspec would take seconds to try each on 20,000 files. So it is asked
    only about those whose last part could match the file's own name.
    """

    def __init__(self, lines: Iterable[str]) -> None:
        patterns = [_Pattern(normalised(line)) for line in lines if line.strip() and not line.startswith("#")]
        self._last_first = patterns[::-1]
        # A pattern such as `data/*` fits every name, so that it would spoil the common filter.
        self._for_any_name = [one for one in self._last_first if not one.name_glob.strip("*")]
        globs = [fnmatch.translate(one.name_glob) for one in patterns if one.name_glob.strip("*")]
        self._could_match = re.compile("|".join(globs)).match

    def leaves_out(self, path: str, is_directory: bool) -> bool | None:
        """Returns whether the last pattern that matches a relative path ignores it; None if no pattern matches."""
        if not path.isascii():
            path = normalised(path)
        name = path.rpartition("/")[2]
        for pattern in self._last_first if self._could_match(name) else self._for_any_name:
            if (is_directory or not pattern.is_for_directories) and pattern.matches(path, name):
                return not pattern.takes_back
        return None


class _Pattern:
    """One line of an ignore file, with cheap tests that spare most paths the slow match by pathspec."""

    def __init__(self, line: str) -> None:
        """Parses a line, and derives the literal parts, the depth and the glob with which `matches` rules out paths."""
        self.takes_back = line.startswith("!")
        self.is_for_directories = _is_for_directories(line)
        body = _NAMED_CLASSES.sub(lambda found: _CLASSES[found[1]], _without_final_slash(line).removeprefix("!"))
        self._body = f"\\{body}" if body.startswith(("!", "#")) else body
        parts = body.rstrip().removeprefix("/").split("/")
        #: A glob that fits all names that the last part does, and perhaps more.
        self.name_glob = re.sub(r"[\[\\].*", "*", re.sub(r"(?<![\\\[])\[[!^]?[\w.-]+\]", "?", parts[-1]))
        self._plain_parts = [part for part in parts if not re.search(r"[*?\[\\]", part)]
        self._depth = None if "**" in parts else len(parts) - 1

    def matches(self, path: str, name: str) -> bool:
        """Returns whether the pattern matches this very path, whose last part is `name`.

        pathspec alone would also accept a match of a directory above the path. It is slow, so it is asked only after
        the literal parts, the depth and the name have matched.
        """
        if "/" not in self._body:
            path = name
        for part in self._plain_parts:
            if part not in path:
                return False
        if self._depth not in (None, path.count("/")) or not fnmatch.fnmatchcase(name, self.name_glob):
            return False
        if self._body == self.name_glob:  # such as `*.py`
            return True
        matcher = _matcher(self._body)
        return matcher is not None and matcher(path.replace("\n", "\0"))


@lru_cache(maxsize=4096)
def _matcher(pattern: str) -> Callable[[str], bool] | None:
    """Compiles one gitignore pattern into a test for paths; returns None if the pattern is invalid."""
    from pathspec import GitIgnoreSpec

    try:
        return GitIgnoreSpec.from_lines([pattern], backend="simple").match_file
    except (ValueError, re.error):
        return None


def _is_for_directories(pattern: str) -> bool:
    return pattern.rstrip().endswith("/")


def _without_final_slash(pattern: str) -> str:
    return pattern.rstrip().rstrip("/") if _is_for_directories(pattern) else pattern
