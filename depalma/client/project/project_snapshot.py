"""Which files of a project go into its snapshot, and what Git says about them."""

from __future__ import annotations

import json
import os
import posixpath
import re
import stat
import subprocess
from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from depalma.client.project.request import ProjectError
from depalma.common.files.globs import matches
from depalma.common.files.names import parents_of
from depalma.common.files.tree_packing import scan
from depalma.common.files.walker import Found
from depalma.model.data.ignore_rules import IgnoreFile, checked_patterns
from depalma.model.software.projects import FETCHED_LOCK, FETCHED_NAMES, OWN_PACKAGES
from depalma.model.text import saved_text
from depalma.model.text.amounts import size_text

#: Each task of a command gets a copy, so more than this is a data set.
MAX_BYTES = 256 << 20
MAX_FILES = 100_000
_NAMED_PARTS = 5
#: The line about what was left out has so many names. More than `_MOST_ALIKE` similar files count as one pattern.
_NAMED_LEFT_OUT, _MOST_ALIKE = 20, 3
_OWN_IGNORE_FILE = ".depalmaignore"
#: setuptools-scm and hatch-vcs write a `_version.py` that Git ignores, and without which the package does not import.
_JUNK = IgnoreFile((
    ".git", ".hg/", ".svn/", ".jj/", "__pycache__/", "*.pyc", "*.egg-info/", ".venv", ".tox/", ".nox/", ".pixi/",
    ".*_cache/", ".ipynb_checkpoints/", "node_modules/", ".DS_Store", ".*.swp", "*~", ".#*", "/.depalma/",
    "/.depalma-packages/", f"/{FETCHED_LOCK}", "!_version.py",
))  # fmt: skip
#: What else is not worth a word when it is left out. Programs do miss `node_modules`, since no host installs it.
_CACHES = IgnoreFile((
    ".cache/", ".hypothesis/", ".coverage", ".idea/", ".vscode/", ".pdm-python", ".pdm-build/", "!node_modules/",
))  # fmt: skip
_SECRET_FILES = IgnoreFile((
    "*.env", ".env[._-]*", ".envrc", ".netrc", "_netrc", ".pypirc", ".npmrc", ".condarc", ".pgpass", ".git-credentials",
    "*.pem", "*.key", "*.p12", "*.pfx", "*.ppk", "*.kdbx", "id_rsa*", "id_dsa*", "id_ecdsa*", "id_ed25519*",
    "token", "*.token", "*_token", "token.txt", "token.json", "*api_key", "*api_key.txt", "secret.*", "secrets.*",
    "*.secret", ".secrets*", "credentials", "credentials.*", "client_secret*.json", "service?account*.json",
    "kaggle.json", "*_token.txt", "**/secrets/**", "!*.py", "!*.example", "!*.sample", "!*.template", "!*.pub",
))  # fmt: skip
_SECRET_DIRECTORIES = frozenset({".ssh", ".aws", ".gnupg", ".kube", ".docker", ".azure", ".secrets"})
_PACKAGE_LIST = re.compile(
    r"((^|/)(pyproject|uv|pylock|pip|pixi|pdm|environment)[.-]|requirements|constraints).*"
    r"(?<=\.)(toml|txt|in|ya?ml|conf)$|(^|/)Pipfile$"
)
#: A password or a token that is written out, unlike `${TOKEN}`: in a URL, or as a setting of PDM.
_WRITTEN_PASSWORD = re.compile(
    rb"""(?m)://[^\s/:"']*:[^\s/@$"'][^\s/@"']*@|https?://[^\s/:@$"']+@|^(pypi\.\S*)?password *= *["'][^$"']"""
)


class _Rules(NamedTuple):
    """An ignore file, and how a name in the snapshot becomes relative to that file's directory."""

    file: IgnoreFile
    cut: int = 0  #: characters to leave out, if it lies in a subdirectory
    before: str = ""  #: text to put in front, if it lies above the project


class ProjectSnapshot:
    """The files below a directory that tasks get. Errors: ConfigError, OSError.

    `.depalmaignore` decides first, then our own lists, then `.gitignore`. Among files of a kind the nearest decides.
    """

    def __init__(self, root: Path) -> None:
        self.files: list[Found] = []
        self.secrets: list[str] = []  #: the names that look like secrets, and that no ignore file lists
        self.ignored: list[str] = []  #: the other ones, apart from caches; those of directories end with a slash
        self._root = root
        # By directory, the ignore files that apply in it; the nearest comes first.
        self._own_rules = {"": _read(f"{root}/{_OWN_IGNORE_FILE}")}
        self._git_rules = {"": _read(f"{root}/.gitignore") + _git_rules_above(root)}
        self._fetched = set(json.loads(had.read_bytes()) if (had := root / FETCHED_NAMES).is_file() else ())
        for found in scan(root, self._leaves_out):
            self.files.append(found)
            if len(self.files) > MAX_FILES:
                raise self._too_large(f"more than {MAX_FILES:,} files", by_count=True)
        total_bytes = sum(map(_bytes_of, self.files))
        if total_bytes > MAX_BYTES:
            raise self._too_large(f"{size_text(total_bytes)}, and {size_text(MAX_BYTES)} are allowed", by_count=False)

    def require_choices(self) -> None:
        """Raises ProjectError unless each file that looks like a secret is listed as sent or as ignored."""
        if not self.secrets:
            return
        lines = sorted("/" + re.sub(r"[\\*?[]| $", r"\\\g<0>", name) for name in self.secrets)
        table = [f"  to send it: !{line}    to leave it out: {line}" for line in lines]
        more = [f"  and so on for {len(table) - _NAMED_LEFT_OUT} more"] if len(table) > _NAMED_LEFT_OUT else []
        heading = (
            "these files of the project look like secrets, by their names or by a password in them. "
            f"Add one of the two lines for each to {self._root / _OWN_IGNORE_FILE}:"
        )
        raise ProjectError("\n".join([heading, *table[:_NAMED_LEFT_OUT], *more]))

    def _leaves_out(self, name: str, is_directory: bool) -> bool:
        """Returns whether a path is left out of the project snapshot, and notes it for the user.

        For a directory that is kept, its ignore files are read.
        """
        parent = name.rpartition("/")[0]
        left_out = False if name in self._fetched else _decide(self._own_rules[parent], name, is_directory)
        # Within a `node_modules` that was asked for, names such as `dist` and `credentials.js` are parts of packages.
        is_installed = "/node_modules/" in f"/{name}"
        if left_out is None and is_installed and name.endswith(("/node_modules", ".js", ".cjs", ".mjs")):
            left_out = False
        if left_out is None:
            left_out = _JUNK.leaves_out(name, is_directory)
        if left_out is None and is_directory and os.path.exists(f"{self._root}/{name}/{FETCHED_LOCK}"):
            left_out = True  # `result --code` has put the code of an earlier job there.
        if left_out is None:
            left_out = not is_installed and _decide(self._git_rules[parent], name, is_directory)
            if not left_out and self._is_private(name, is_directory):
                return True
        if left_out and not self._is_cache(name, is_directory):
            self.ignored.append(f"{name}/" if is_directory else name)
        if is_directory and not left_out:
            path, cut = f"{self._root}/{name}", len(name) + 1
            self._own_rules[name] = _read(f"{path}/{_OWN_IGNORE_FILE}", cut=cut) + self._own_rules[parent]
            self._git_rules[name] = _read(f"{path}/.gitignore", cut=cut) + self._git_rules[parent]
        return bool(left_out)

    def _is_cache(self, name: str, is_directory: bool) -> bool:
        """Returns whether a path that is left out is a cache or an environment, which the user need not be told
        about."""
        listed = _decide([_Rules(_CACHES), _Rules(_JUNK)], name, is_directory)
        return listed or (is_directory and self._is_environment(name))

    def _is_environment(self, name: str) -> bool:
        return any(os.path.exists(f"{self._root}/{name}/{sign}") for sign in ("pyvenv.cfg", "conda-meta"))

    def _is_private(self, name: str, is_directory: bool) -> bool:
        """Returns whether a path belongs to this machine alone: a Python environment, or a secret.

        Secrets are noted.
        """
        if is_directory:
            if self._is_environment(name):
                return True
            is_secret = name.rpartition("/")[2] in _SECRET_DIRECTORIES
        else:
            is_secret = bool(_SECRET_FILES.leaves_out(name.lower(), is_directory=False)) or self._holds_password(name)
        if is_secret:
            self.secrets.append(name)
        return is_secret

    def _holds_password(self, name: str) -> bool:
        """Returns whether a file lists packages or indexes, and has a password."""
        if not (_PACKAGE_LIST.search(name) and (file := self._root / name).is_file()):
            return False
        return _WRITTEN_PASSWORD.search(file.read_bytes().replace(b"\0", b"")) is not None  # PowerShell writes UTF-16.

    def _too_large(self, amount: str, *, by_count: bool) -> ProjectError:
        """Returns the error for a project that exceeds a limit, with its largest top-level parts."""
        counts: Counter[str] = Counter()
        sizes: Counter[str] = Counter()
        for found in self.files:
            top, slash, _ = found.name.partition("/")
            counts[top + slash] += 1
            sizes[top + slash] += _bytes_of(found)
        largest = [part for part, _ in (counts if by_count else sizes).most_common(_NAMED_PARTS)]
        lines = [f"the project {self._root} is too large: it has {amount}. Its largest parts are:"]
        for part in largest:
            lines.append(f"  {f'{counts[part]:,} files' if by_count else size_text(sizes[part]):>12}  {part}")
        lines.append(f"List what is not source in {_OWN_IGNORE_FILE}. If tasks need it, store it once with")
        lines.append("`depalmactl data add NAME DIRECTORY`, and submit with `--data NAME=DIRECTORY`")
        return ProjectError("\n".join(lines))


def chosen_files(files: list[Found], uses: Iterable[str], start: str) -> list[Found]:
    """Returns the files that the option `uses` names from the directory `start`, with Depalma's own.

    Errors: ProjectError for a pattern that matches nothing.
    """
    chosen = {found.name for found in files if found.name.partition("/")[0] == OWN_PACKAGES or found.name == start}
    for pattern in uses:
        glob = f"{posixpath.normpath(posixpath.join(start, pattern))}/**".removeprefix("./")
        if not (matching := [found.name for found in files if matches(found.name, glob)]):
            raise ProjectError(f"uses: {pattern!r} matches no file that is sent with the project")
        chosen.update(matching)
    chosen.update([parent for name in chosen for parent in parents_of(name)])
    return [found for found in files if found.name in chosen]


def files_of_package(directory: Path, root: str) -> list[Found]:
    """Returns what is sent of a package: its part of the snapshot of `root`, or else a snapshot of its own."""
    if root and Path(root) in directory.parents:
        prefix = f"{directory.relative_to(root).as_posix()}/"
        inside = [found for found in ProjectSnapshot(Path(root)).files if found.name.startswith(prefix)]
        files = [found._replace(name=found.name.removeprefix(prefix)) for found in inside]
        if any(found.name in ("pyproject.toml", "setup.py") for found in files):
            return files
    return ProjectSnapshot(directory).files


def left_out_line(snapshots: Iterable[ProjectSnapshot]) -> str:
    """Returns a line that names what tasks will not find, and how to send it; empty if there is nothing."""
    names: list[str] = []
    for snapshot in snapshots:
        names += _with_patterns(snapshot.ignored)
    if not names:
        return ""
    names.sort(key=lambda name: (name.rstrip("/").count("/"), name))
    more = f" and {len(names) - _NAMED_LEFT_OUT} more" if len(names) > _NAMED_LEFT_OUT else ""
    advice = f"To send one, add the line !PATH to {_OWN_IGNORE_FILE}"
    if any(name.endswith("/") for name in names):
        advice += "; for large data, use `depalmactl data add NAME PATH` and --data NAME=PATH"
    return f"left out: {', '.join(names[:_NAMED_LEFT_OUT])}{more}. {advice}"


def _with_patterns(names: list[str]) -> set[str]:
    """Returns the names with many similar ones replaced by a pattern such as `logs/*.txt`, so that they do not crowd
    out the one that matters.
    """
    patterns = {name: posixpath.join(posixpath.dirname(name), f"*{posixpath.splitext(name)[1]}") for name in names}
    uses = Counter(pattern for pattern in patterns.values() if not pattern.endswith("*"))
    return {pattern if uses[pattern] > _MOST_ALIKE else name for name, pattern in patterns.items()}


def _bytes_of(found: Found) -> int:
    return found.status.st_size if stat.S_ISREG(found.status.st_mode) else 0


def _decide(rules: list[_Rules], name: str, is_directory: bool) -> bool | None:
    """Returns whether a path is left out by the first ignore file that has a rule for it; None if none has."""
    for file, cut, before in rules:
        left_out = file.leaves_out(before + name[cut:], is_directory)
        if left_out is not None:
            return left_out
    return None


def _read(path: str, *, cut: int = 0, before: str = "") -> list[_Rules]:
    """Returns the rules of an ignore file as a list of one; an empty list if the file is missing.

    `cut` and `before` make a name in the project snapshot relative to the file's directory.
    """
    if not os.path.isfile(path):
        return []
    return [_Rules(_parsed(path, Path(path).read_bytes()), cut, before)]


@lru_cache(maxsize=256)  # A client looks through its project again and again.
def _parsed(path: str, data: bytes) -> IgnoreFile:
    """Parses an ignore file. The patterns of `.depalmaignore` are checked, while Git's are taken as they are."""
    lines = saved_text.lines(saved_text.decode(data, path, keep_bytes=not path.endswith(_OWN_IGNORE_FILE)))
    if path.endswith(_OWN_IGNORE_FILE):
        return IgnoreFile(checked_patterns(lines, path))
    return IgnoreFile(lines)


def repository_of(root: Path) -> Path | None:
    """Returns the top of the Git repository around a directory, if there is one."""
    return next((directory for directory in (root, *root.parents) if os.path.exists(directory / ".git")), None)


def _git_rules_above(root: Path) -> list[_Rules]:
    """Returns the ignore rules of the Git repository around a project, from the directories above the project.

    There are none if they ignore the project itself.
    """
    repository = repository_of(root)
    if repository is None:
        return []
    files = [(parent, ".gitignore") for parent in root.parents if parent.is_relative_to(repository)]
    rules = []
    for directory, name in (*files, (repository, ".git/info/exclude")):
        before = "".join(f"{part}/" for part in root.relative_to(directory).parts)
        rules += _read(f"{directory}/{name}", before=before)
    verdicts = (one.file.leaves_out(one.before.rstrip("/"), is_directory=True) for one in rules if one.before)
    is_ignored = next((verdict for verdict in verdicts if verdict is not None), False)
    return [] if is_ignored else rules


class GitFacts(NamedTuple):
    commit: str = ""  #: empty if there is none, or Git cannot tell
    is_dirty: bool = False


def git_facts(root: Path) -> GitFacts:
    """Returns the commit of a directory, and whether it has changed or new files."""
    status = _ask_git(root, "status", "--porcelain=v2", "--branch", "--untracked-files=normal", ".")
    commit = re.search(rb"# branch\.oid ([0-9a-f]+)", status)
    # A directory of which Git tracks nothing, such as fetched code, is not part of the commit around it.
    if commit is None or not _ask_git(root, "ls-files"):
        return GitFacts()
    return GitFacts(commit[1].decode(), any(not line.startswith(b"#") for line in status.splitlines()))


def git_references(directory: Path) -> bytes:
    """Returns the commit and the tags of the repository around a directory, from which tools derive a version."""
    return _ask_git(directory, "show-ref", "--head", "--tags")


def tracked_files(directory: Path) -> list[str]:
    """Returns the paths of all files that the repository around a directory tracks, also in its submodules."""
    top = repository_of(directory) or directory
    names = os.fsdecode(_ask_git(top, "ls-files", "-z", "--recurse-submodules")).split("\0")[:-1]
    return [f"{top}/{name}" for name in names]


def _ask_git(directory: Path, *words: str) -> bytes:
    """Returns the output of Git; empty outside of a repository, or if Git is not installed."""
    if repository_of(directory) is None:
        return b""
    argv = ["git", "--no-optional-locks", *words]
    try:
        return subprocess.run(argv, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, check=False).stdout
    except OSError:
        return b""
