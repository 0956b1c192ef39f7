"""Keeps the resolution of a project on this machine, for as long as the files that it came from do not change."""

from __future__ import annotations

import hashlib
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from depalma.client.project.project_snapshot import ProjectSnapshot, files_of_package, git_references, tracked_files
from depalma.client.project.request import ProjectError, ProjectRequest, parse_toml
from depalma.common.files.durable import replace_file
from depalma.common.files.outside_tls import Trust
from depalma.model.software.environments import ClusterNeeds
from depalma.model.software.projects import COMPILED_SUFFIXES, Environment
from depalma.model.text import saved_text

_FORMAT = 7  #: Raise it when the same files would be resolved differently, so that old entries are not used.
#: How the names of variables begin that can change a resolution.
_VARIABLES = (
    "UV_",
    "PIP_",
    "VIRTUAL_ENV",
    "CONDA_PREFIX",
    "CONDA_OVERRIDE_",
    "CONDA_CHANNELS",
    "POETRY_",
    "PDM_",
    "PIXI_ENVIRONMENT_NAME",
    "PIXI_PROJECT_ROOT",
)
_UNUSED_S = 30 * 86400
_HASHED_BYTES = 4 << 20  #: Larger files are told apart by their size and times.


class OwnPackage(Struct, frozen=True):
    """A package in a directory of this machine. It travels as source, so editing it builds nothing."""

    name: str
    directory: str
    import_paths: tuple[str, ...]  #: relative to its directory


class BuiltSource(Struct, frozen=True):
    """The source from which a package with compiled parts was built."""

    directory: str
    root: str  #: that of the project's snapshot, if it has one
    fingerprint: str

    @classmethod
    def now(cls, directory: Path, root: str) -> BuiltSource:
        """Returns the current fingerprint of a package's source.

        It also covers sources for compilers elsewhere in the project or its repository, which the build may use.
        Errors: ConfigError, OSError.
        """
        files = files_of_package(directory, root)
        if root and Path(root) != directory:
            files += [found for found in ProjectSnapshot(Path(root)).files if found.name.endswith(COMPILED_SUFFIXES)]
        contents = [(one.name, one.status.st_mode, fingerprint(one.path)) for one in files if not one.is_directory]
        tracked = {path for path in tracked_files(directory) if path.endswith(COMPILED_SUFFIXES)}
        elsewhere = [(path, fingerprint(path)) for path in tracked - {one.path for one in files}]
        return cls(str(directory), root, short_hash((sorted(contents), sorted(elsewhere))))

    def is_current(self) -> bool:
        """Returns whether no file was added, changed or removed since. Errors: ConfigError."""
        try:
            return self == self.now(Path(self.directory), self.root)
        except OSError:
            return False


class Delivery(Struct, frozen=True):
    """What the hosts of a cluster could not download, and the files that the client has fetched for them."""

    checked_at: float
    needs: ClusterNeeds
    files: dict[str, str]  #: paths by name


class Resolution(Struct, kw_only=True):
    """The outcome of resolving a project."""

    watched: dict[str, str]  #: the fingerprint of each path that it depends on
    expires_at: float | None  #: None if a lock has decided all versions
    environment: Environment
    packages_from: str
    package_count: int
    python: str
    own_packages: list[OwnPackage]
    local_files: dict[str, str]  #: package files that no server has: paths by name
    private_urls: dict[str, str]  #: for URLs in the environment, the form with its credentials
    trust: Trust  #: for downloads on this machine; hosts never get it
    platforms: list[str]  #: conda's names for the platforms that the cluster had
    warnings: list[str]
    built_sources: list[BuiltSource] = []
    #: What builds have made, such as `_version.py`: the path in the cache, by the path beside the source.
    products: dict[str, str] = {}
    #: Of code that was fetched from a job, the import paths that its own packages had there. None for other projects.
    fetched_import_paths: tuple[str, ...] | None = None
    deliveries: dict[str, Delivery] = {}  #: by cluster

    def is_current(self) -> bool:
        """Returns whether resolving again would give the same result."""
        if self.expires_at is not None and time.time() > self.expires_at:
            return False
        is_unchanged = all(fingerprint(path) == known for path, known in self.watched.items())
        return is_unchanged and all(source.is_current() for source in self.built_sources)


class WatchedFiles:
    """Reads the files that a resolution depends on, and notes them. Also a file that is missing is noted."""

    def __init__(self) -> None:
        self.fingerprints: dict[str, str] = {}

    def watch(self, path: Path) -> bool:
        """Records the fingerprint of a file or directory, so that a change invalidates the cached resolution.

        Returns whether the path exists. Of a directory, only the names in it count.
        """
        return bool(self.fingerprints.setdefault(str(path), fingerprint(str(path))))

    def watch_commit(self, directory: Path) -> None:
        """Records the commit and tags of the repository around a directory, so that a change invalidates the cache."""
        self.watch(directory / ".git")

    def text(self, path: Path) -> str:
        """Returns a file's text, and records the file as a dependency of the cache.

        The text is empty if the file is missing. Errors: ConfigError.
        """
        if not self.watch(path):
            return ""
        try:
            return saved_text.decode(path.read_bytes(), path)
        except OSError as error:
            raise ProjectError(f"{path} cannot be read: {error.strerror}") from error

    def toml(self, path: Path) -> dict[str, Any]:
        """Returns a file's TOML document, and records the file as a dependency of the cache. Errors: ConfigError."""
        return parse_toml(self.text(path), path)


def fingerprint(path: str) -> str:
    """Returns a text that changes with a file, or with the names in a directory; empty if there is neither."""
    if os.path.basename(path) == ".git":  # See `watch_commit`.
        return short_hash(git_references(Path(path).parent))
    if not os.path.exists(path):
        return ""
    try:
        status = os.stat(path)
        if os.path.isdir(path):
            return short_hash(sorted(set(os.listdir(path)) - {"__pycache__"}))
        if status.st_size > _HASHED_BYTES or not os.path.isfile(path):
            return f"{status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"
        return hashlib.sha256(Path(path).read_bytes()).hexdigest()
    except OSError as error:
        return str(error)


def short_hash(value: object) -> str:
    """Returns a short hash of a value that is made of texts and numbers, for use as a cache key or file name."""
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:24]


class CacheEntry:
    """The directory for one request. Only its user can read it, since URLs in it may have credentials."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.generated = directory / "generated"  #: metadata and programs of the project's own packages
        self.products = directory / "products"  #: see `Resolution.products`
        self.downloads = directory / "downloads"
        self._file = directory / "resolution.json"

    def load(self) -> Resolution | None:
        """Returns the stored resolution if it is still valid.

        A stale one is deleted at once, because resolving anew replaces the files that it names.
        """
        with suppress(OSError, msgspec.DecodeError):
            resolution = msgspec.json.decode(self._file.read_bytes(), type=Resolution)
            if resolution.is_current():
                return resolution
        self._file.unlink(missing_ok=True)
        return None

    def save(self, resolution: Resolution) -> None:
        """Stores a resolution atomically."""
        replace_file(self._file, msgspec.json.encode(resolution))


@contextmanager
def cache_entry(request: ProjectRequest) -> Iterator[CacheEntry]:
    """Yields the cache entry of a request, under a file lock.

    Concurrent submissions wait for the lock, and then reuse the result.
    """
    variables = sorted(item for item in os.environ.items() if item[0].startswith(_VARIABLES))
    # Without a snapshot, the indexes are those of the caller's directory.
    here = "" if request.root else request.here
    key = short_hash((request._replace(here=here, uses=None), variables, sys.prefix, sys.version_info[:2], _FORMAT))
    directory = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "depalma", "projects", key)
    with ExitStack() as stack:
        try:
            if not directory.exists():
                _remove_unused(directory.parent)
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            os.utime(directory)
            if sys.platform != "win32":
                import fcntl

                lock = stack.enter_context(open(directory / "lock", "wb"))
                fcntl.flock(lock, fcntl.LOCK_EX)
                stack.callback(fcntl.flock, lock, fcntl.LOCK_UN)  # A forked child may have the file open too.
        except OSError:  # Without a writable cache, the project is resolved anew each time.
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        yield CacheEntry(directory)


def _remove_unused(cache: Path) -> None:
    """Evicts the cache entries that were not used for `_UNUSED_S`."""
    for directory in cache.glob("*"):
        with suppress(OSError):  # Another process may be removing it.
            if time.time() - directory.stat().st_mtime > _UNUSED_S:
                shutil.rmtree(directory)
