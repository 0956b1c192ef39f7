"""Finds the files of user code: from some modules on, import by import. No directory is sent for being near a
script."""

from __future__ import annotations

import errno
import os
import re
import stat
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import PathFinder
from itertools import islice
from typing import Any, NamedTuple

from depalma.common.files import whole_files
from depalma.model.data.ignore_rules import IgnoreRules
from depalma.model.text import saved_text
from depalma.shipping import bundle, import_scan, installed
from depalma.shipping.sent_loaders import SentLoader

#: Of data files together; the largest are left out.
DATA_BYTES = 64 << 20
#: A directory in a package that is no package itself, and has more entries, is taken for a data set.
DIRECTORY_ENTRIES = 2000
#: Left out of packages like hidden files, unless `.depalmaignore` takes them back.
NOT_SENT = (
    "*.pem", "*.key", "*.p12", "*.pfx", "*.token", "*.env", "id_rsa*", "id_ecdsa*", "id_ed25519*", "secret.*",
    "secrets.*", "credentials", "credentials.*", "token.*", "**/secrets/*", "![!.]*.py", "*.log", "*~", "node_modules/",
)  # fmt: skip
_CODE = (".py", ".so", ".pyd")


class Stamp(NamedTuple):
    """What changes when a file or directory does."""

    modified_ns: int
    changed_ns: int
    size_bytes: int
    inode: int
    mode: int

    @property
    def is_young(self) -> bool:
        """Whether the file was modified so recently that another edit could get the same time, since clocks of file
        systems tick in steps.
        """
        step_ns = 50_000_000 if self.modified_ns % 1_000_000_000 else 2_100_000_000
        return abs(time.time_ns() - self.modified_ns) < step_ns


def stamp_of(path: str) -> Stamp | None:
    """Returns the stamp of a path; None if there is nothing."""
    try:
        status = os.stat(path)
    except (OSError, ValueError):
        return None
    return Stamp(status.st_mtime_ns, status.st_ctime_ns, status.st_size, status.st_ino, status.st_mode)


class OwnFiles:
    """The user code that some modules need, as it is on disk now."""

    def __init__(self, modules: Iterable[str]) -> None:
        self.files: dict[str, tuple[str, Stamp]] = {}  #: by path in the bundle
        self.origins: dict[str, tuple[str, str]] = {}  #: see `Origins.paths`
        self.left_out: dict[str, str] = {}  #: the reason, by path in the bundle
        self.importable: frozenset[str] = frozenset()  #: top-level names in own directories, if the code computes names
        self._units: dict[str, object] = {}  #: modules and whole packages, with their `__file__` if they are imported
        self._young: set[str] = set()  #: paths modified so recently that their stamps might miss another edit
        self._watched: dict[str, Stamp | None] = {}  #: the paths whose change makes these files outdated
        self._metadata: dict[str, bytes] = {}
        self._located: dict[str, _Location] = {}
        self._search_path = _search_path()
        self._wanted, seen = set(modules), set[str]()
        while new := sorted(self._wanted - seen):
            seen.update(new)
            for name in new:
                self._follow(name)
        self._limit_data()

    def is_current(self) -> bool:
        """Returns whether no file, directory or search path has changed since these files were found."""
        return (
            not self._young
            and self._search_path == _search_path()
            and all(installed.attributes_of(name).get("__file__") == file for name, file in self._units.items())
            and all(stamp_of(path) == stamp for path, stamp in self._watched.items())
        )

    def has_files_of(self, earlier: OwnFiles) -> bool:
        """Returns whether these files are certain to give the same bundle as the `earlier` ones."""
        is_certain = earlier._young.isdisjoint(path for path, _ in earlier.files.values())
        is_equal = (self.files, self.origins, self.left_out) == (earlier.files, earlier.origins, earlier.left_out)
        return is_certain and is_equal

    def packed(self) -> bytes:
        """Reads the files, and returns them as a bundle, with the lists of its modules and of what was left out."""
        contents, left_out = dict(self._metadata), dict(self.left_out)
        for name, (path, _) in self.files.items():
            try:
                with open(path, "rb") as file:
                    contents[f"{bundle.FILES}/{name}"] = file.read()
            except OSError as error:
                left_out[name] = f"it cannot be read ({error.strerror})"
        contents |= {f"{name.partition('.')[0]}.py": bundle.STAND_IN for name in self._units}
        contents[bundle.MODULES] = "\n".join(sorted(self._units)).encode()
        contents[bundle.LEFT_OUT] = "\n".join(map("\t".join, sorted(left_out.items()))).encode(errors="replace")
        return bundle.pack(contents, self.origins)

    # ------------------------------------------------------------ from names to modules

    def _follow(self, name: str) -> None:
        """Adds the files for the name of a module: its outermost regular package, or else the module alone.

        A namespace package is never added whole, because it may be any directory.
        """
        if name == import_scan.COMPUTED:
            self.importable = frozenset(self._names_in(self._own_directories()))
            return
        if not installed.may_be_own(name):
            return
        prefix, directories = "", None
        for part in name.split("."):
            if part.endswith("*"):
                near = self._names_in(self._own_directories() if directories is None else directories)
                self._wanted.update(prefix + one for one in near if one.startswith(part[:-1]))
                return
            file, origin, directories = self._locate(prefix + part, directories)
            if file:
                self._take(prefix + part, file, origin)
                return
            prefix += f"{part}."

    def _locate(self, name: str, within: list[str] | None) -> _Location:
        """Returns the file of a module, or the directories of a namespace package.

        If it has no file, its possible directories are watched.
        """
        if name not in self._located:
            self._located[name] = _locate(name, within)
            if not self._located[name].file:  # it may be written later
                for directory in self._own_directories() if within is None else within:
                    self._watch(directory)
        return self._located[name]

    def _own_directories(self) -> list[str]:
        """Returns the directories of the import path that may hold user code, and not installed packages."""
        return [
            directory for directory in self._search_path if directory and not installed.is_installed(f"{directory}/_")
        ]

    def _names_in(self, directories: list[str]) -> set[str]:
        """Returns the entries of these directories that could be imported by name, and watches the directories."""
        names: set[str] = set()
        for directory in directories:
            self._watch(directory)
            with suppress(OSError):
                names.update(name.removesuffix(".py") for name in os.listdir(directory))
        return {name for name in names if name.isidentifier() and not name.startswith("__")}

    def _watch(self, path: str) -> Stamp | None:
        """Returns the stamp of a path, and notes it so that `is_current` sees a change."""
        if path not in self._watched:
            stamp = self._watched[path] = stamp_of(path)
            if stamp is not None and stamp.is_young:
                self._young.add(path)
        return self._watched[path]

    # ------------------------------------------------------------ from modules to files

    def _take(self, name: str, file: str, origin: str) -> None:
        """Adds a whole package or a single module, unless it is installed or ignored."""
        if name in self._units or installed.is_installed(file) or (stamp := self._watch(file)) is None:
            return
        directory, base = os.path.split(file)
        target, is_package = name.replace(".", "/"), base.startswith("__init__.")
        whole = directory if is_package else file
        if self._is_ignored(whole, is_package, [os.path.dirname(whole)]):
            return
        self._units[name] = installed.attributes_of(name).get("__file__")
        if is_package:
            origin = os.path.dirname(origin)
            self._walk(
                directory, target, [os.path.dirname(directory), directory], (os.path.dirname(os.path.realpath(file)),)
            )
        else:
            target += base[base.index(".") :] if base.endswith((".so", ".pyd", ".pyc")) else ".py"
            self._add(target, file, stamp)
        self.origins[target] = origin, os.path.join(os.path.realpath(os.path.dirname(origin)), os.path.basename(origin))

    def _walk(self, directory: str, target: str, ruled_by: list[str], above: tuple[str, ...]) -> None:
        """Adds the files below a directory of a package.

        `above` has the real paths from the package down to this directory, which stops cycles of links.
        """
        self._watch(directory)
        for name in _listing(directory):
            path, inner = os.path.join(directory, name), f"{target}/{name}"
            if name == "__pycache__" or not self._may_go(path, inner, ruled_by, above[0]):
                continue
            if os.path.isdir(path):
                if reason := _why_no_code(path):
                    self.left_out[inner] = reason
                elif (real := os.path.realpath(path)) not in above:
                    self._walk(path, inner, ruled_by, (*above, real))
            elif (stamp := self._watch(path)) is not None and stat.S_ISREG(stamp.mode):
                self._add(inner, path, stamp)

    def _may_go(self, path: str, target: str, ruled_by: list[str], home: str) -> bool:
        """Returns whether a path may be sent, and otherwise notes the reason in `left_out`."""
        if self._is_ignored(path, os.path.isdir(path), ruled_by):
            self.left_out[target] = "it is hidden, looks like a secret or a log, or is listed in .depalmaignore"
        elif os.path.islink(path) and not _is_code(path) and not os.path.realpath(path).startswith(home + os.sep):
            self.left_out[target] = "it is a link that leads out of the package"
        return target not in self.left_out

    def _is_ignored(self, path: str, is_directory: bool, ruled_by: list[str]) -> bool:
        """Returns whether the default patterns, or a `.depalmaignore` in one of the directories `ruled_by`, leave a
        path out.

        The last such file that differs from the defaults decides.
        """
        is_package = is_directory and _is_code(path)
        relative = path[len(ruled_by[0]) + 1 :].replace(os.sep, "/")
        ignored = _rules("", None, is_package).leaves_out(relative, is_directory=is_directory)
        for directory in ruled_by:
            file = os.path.join(directory, ".depalmaignore")
            if (stamp := self._watch(file)) is not None:
                relative = path[len(directory) + 1 :].replace(os.sep, "/")
                ruled = _rules(file, stamp, is_package).leaves_out(relative, is_directory=is_directory)
                if ruled != _rules("", None, is_package).leaves_out(relative, is_directory=is_directory):
                    ignored = ruled
        return ignored

    def _add(self, target: str, path: str, stamp: Stamp) -> None:
        """Adds one file to the bundle. For Python source it also queues the modules that it imports."""
        self.files[target] = path, stamp
        if not target.endswith(".py"):
            return
        # The stamp of a file that was just modified may miss a further edit, so the cache is bypassed.
        read = _mentions.__wrapped__ if path in self._young else _mentions
        mentions = read(path, stamp, target.rpartition("/")[0].replace("/", "."))
        self._wanted.update(mentions.modules)
        for name in mentions.distributions:
            self._metadata.update(installed.metadata_of(name))

    def _limit_data(self) -> None:
        """Leaves out the largest data files until the rest fit into DATA_BYTES."""
        room = DATA_BYTES
        for size_bytes, name in sorted((stamp.size_bytes, name) for name, (_, stamp) in self.files.items()):
            if not name.endswith(_CODE):
                room -= size_bytes
                if room < 0:
                    del self.files[name]
                    self.left_out[name] = f"data files may have {DATA_BYTES >> 20} MiB together"


class _Mentions(NamedTuple):
    """What a source file refers to."""

    modules: Iterable[str] = ()
    distributions: Iterable[str] = ()  #: whose version it may ask for


@lru_cache(maxsize=20_000)
def _mentions(path: str, stamp: Stamp, package: str) -> _Mentions:
    """Scans a source file for the modules and distributions that it refers to.

    `stamp` is only part of the cache key.
    """
    try:
        with open(path, encoding="utf-8-sig", errors="replace") as file:
            source = file.read()
    except OSError:
        return _Mentions()
    distributions = set()
    if "importlib" in source and "metadata" in source:
        asked = re.findall(r"""(?:version|metadata|distribution)\(\s*["']([\w.-]+)["']""", source)
        distributions = {*asked, package.partition(".")[0]} - {"", "depalma"}
    return _Mentions(import_scan.in_source(source, package), distributions)


@lru_cache(maxsize=256)
def _rules(file: str, stamp: Stamp | None, for_package: bool) -> IgnoreRules:
    """Returns the rules of an ignore file, with the default patterns unless they are `for_package`.

    `stamp` is only part of the cache key.
    """
    try:
        contents = whole_files.read(file)
    except OSError as error:
        if error.errno == errno.EFBIG:
            raise
        contents = b""
    lines = saved_text.lines(saved_text.decode(contents, file))
    return IgnoreRules(lines, file, defaults=() if for_package else NOT_SENT)


def _search_path() -> list[str]:
    """Returns `sys.path`, and the working directory."""
    try:
        return [*sys.path, os.getcwd()]
    except OSError:  # it was removed
        return [*sys.path, ""]


class _Location(NamedTuple):
    """Where a module is."""

    file: str  #: empty for a namespace package, or if there is none
    origin: str  #: its `__file__`, which differs from `file` in a task to which it was sent
    directories: list[str]  #: of a namespace package


def _location_of(origin: str, loader: object) -> _Location:
    origin = os.path.abspath(origin)
    return _Location(loader.sent_file if isinstance(loader, SentLoader) else origin, origin, [])


def _locate(name: str, within: list[str] | None) -> _Location:
    """Returns the file of a module, or else the directories of a namespace package. Imports nothing."""
    loaded: dict[str, Any] = installed.attributes_of(name)
    if loaded:
        loader = loaded.get("__loader__")
        file = loader.path if isinstance(loader, SentLoader) else loaded.get("__file__")
        if isinstance(file, str):
            return _location_of(file, loader)
        return _Location("", "", list(loaded.get("__path__") or ()))
    spec = None
    if within is None:
        with suppress(ImportError, ValueError):
            finders = (finder for finder in sys.meta_path if hasattr(finder, "find_spec"))
            spec = next(filter(None, (finder.find_spec(name, None) for finder in finders)), None)
    spec = spec or PathFinder.find_spec(name.rpartition(".")[2], _search_path()[-1:] if within is None else within)
    if spec is None:
        return _Location("", "", [])
    if spec.has_location and spec.origin:
        return _location_of(spec.origin, spec.loader)
    return _Location("", "", list(spec.submodule_search_locations or ()))


def _listing(directory: str, most: int | None = None) -> list[str]:
    try:
        with os.scandir(directory) as entries:
            return [entry.name for entry in islice(entries, most)]
    except OSError:
        return []


def _is_code(path: str) -> bool:
    return path.endswith(_CODE) or os.path.exists(os.path.join(path, "__init__.py"))


def _why_no_code(directory: str) -> str:
    """Returns why a directory in a package is taken for an environment or a data set, and not sent; empty if it is
    sent.

    It looks at a bounded number of entries.
    """
    if _is_code(directory):
        return ""
    if any(os.path.exists(os.path.join(directory, name)) for name in ("pyvenv.cfg", "conda-meta")):
        return "it is in a Python environment"
    paths = [directory]
    for path in paths:
        if not os.path.islink(path):
            paths += [os.path.join(path, name) for name in _listing(path, DIRECTORY_ENTRIES + 1)]
        if len(paths) > DIRECTORY_ENTRIES + 1:
            return f"its directory has more than {DIRECTORY_ENTRIES} entries"
    return ""
