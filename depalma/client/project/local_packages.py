"""The packages of a lock that hosts cannot download: directories of this machine, and Git repositories."""

from __future__ import annotations

import ast
import gzip
import os
import re
import shutil
import sys
import tarfile
import tempfile
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from importlib.metadata import PathDistribution
from pathlib import Path

from depalma.client.project.cache import BuiltSource, CacheEntry, OwnPackage, WatchedFiles, short_hash
from depalma.client.project.clean_copy import clean_copy
from depalma.client.project.credentials import Credentials, server_of, without_login
from depalma.client.project.lock import Package
from depalma.client.project.project_snapshot import ProjectSnapshot, files_of_package
from depalma.client.project.request import ProjectError, table_at
from depalma.client.project.uv_setup import run_uv
from depalma.client.project.workspace import pyproject_of
from depalma.common.files.package_files import PackageProblem, run_tool
from depalma.common.files.walker import walk
from depalma.model.software.images import package_name
from depalma.model.software.projects import BuildSettings

_ARCHIVE_TIME = 10**9  #: Any fixed time will do, but wheels cannot hold one before 1980.
_MODULE_SUFFIXES = (".py", ".so")
_BUILD_FILES = ("pyproject.toml", "setup.py", "setup.cfg", "requirements.txt")


class LocalPackages:
    """Turns local directories and Git repositories in a lock into something that hosts can install, within a cache
    entry.

    Errors of all methods: ConfigError, PackageProblem, OSError.
    """

    def __init__(
        self, entry: CacheEntry, python: str, watched: WatchedFiles, credentials: Credentials, root: str
    ) -> None:
        self.own: list[OwnPackage] = []
        self.built_sources: list[BuiltSource] = []
        self.products: dict[str, str] = {}  #: see `Resolution.products`
        self._root = root
        self._entry = entry
        self._python = python
        self._watched = watched
        self._credentials = credentials
        for directory in (entry.generated, entry.products):
            shutil.rmtree(directory, ignore_errors=True)

    def prepare(self, package: Package, settings: BuildSettings) -> Package | None:
        """Returns a package of the lock with files that hosts can install, and builds them for a local or Git package.

        A package with its own build `settings` is packed for the hosts to build. It returns None for a pure Python
        package, which is added to `own` and travels as source.
        """
        if "vcs" in package:
            return self._of_repository(package, settings)
        if "directory" not in package:
            return package
        directory = Path(package["directory"]["path"], package["directory"].get("subdirectory", "")).resolve()
        for name in _BUILD_FILES:
            self._watched.watch(directory / name)
        if "version" not in self._watched.toml(directory / "pyproject.toml").get("project", {}):
            self._watched.watch_commit(directory)  # The build computes the version, most often from Git.
        name, built = package["name"], self._entry.directory / "built" / package["name"]
        if settings != BuildSettings():
            with suppress(PackageProblem):  # A host tries again with the settings, and reports what is still wrong.
                if self._add_as_source(name, directory):
                    return None
            self.built_sources.append(BuiltSource.now(directory, self._root))
            _pack(directory, [found.name for found in files_of_package(directory, self._root)], name, built)
            return _with_files(package, built)

        # Trying it as source would compile it too, so a package that had compiled parts last time is built first.
        was_compiled = _has_compiled_wheel(built)
        if not was_compiled and self._add_as_source(name, directory):
            return None
        source = BuiltSource.now(directory, self._root)  # It is read first, so that an edit during the build counts.
        with clean_copy([directory], self._root) as copy:
            self._build(copy.place_of(directory), built)
        if was_compiled and not _has_compiled_wheel(built) and self._add_as_source(name, directory):
            return None
        self.built_sources.append(source)
        self._watch_linked_source(next(built.glob("*.tar.gz")), directory)
        self._keep_products_of_wheel(next(built.glob("*.whl")), directory)
        return _with_files(package, built)

    def _add_as_source(self, name: str, directory: Path) -> bool:
        """Adds a package to `own` if it is pure Python, and returns whether it is.

        An editable installation in a clean copy reveals its import paths, metadata and programs.
        """
        with tempfile.TemporaryDirectory() as temporary, clean_copy([directory], self._root) as copy:
            target, source = Path(temporary), copy.place_of(directory)
            times_before = {found.name: found.status.st_mtime_ns for found in walk(str(source))}
            words = [
                "--quiet",
                "--no-deps",
                "--python",
                self._interpreter,
                "--python-version",
                self._python.rstrip("t"),
            ]
            self._uv(source, "pip", "install", *words, "--target", target, "-e", ".")
            (metadata,) = target.glob("*.dist-info")
            import_paths = _import_paths(target, source)
            if import_paths is None or "-none-any" not in (metadata / "WHEEL").read_text("utf-8"):
                return False
            self._keep_products_of_copy(source, times_before, directory)

            # The other files of the metadata name paths of this machine.
            for file in (*metadata.glob("METADATA"), *metadata.glob("entry_points.txt")):
                self._generate(f"metadata/{metadata.name}/{file.name}", file.read_text("utf-8"))
            for point in PathDistribution(metadata).entry_points.select(group="console_scripts"):
                lines = [
                    "#!/usr/bin/env python3",
                    f"from {point.module} import {point.attr.partition('.')[0]}",
                    "if __name__ == '__main__':",
                    f"    raise SystemExit({point.attr}())\n",
                ]
                self._generate(f"bin/{point.name}", "\n".join(lines)).chmod(0o755)
        self.own.append(OwnPackage(name, str(directory), import_paths))
        return True

    def _watch_linked_source(self, sdist: Path, directory: Path) -> None:
        """Makes the cached build depend on the directories behind symbolic links from which it took files.

        The source distribution tells which these are. Other links are not followed, as they may lead to large data.
        """
        with tarfile.open(sdist) as archive:
            used = {(directory / member.name.partition("/")[2]).parent for member in archive if member.isfile()}
        for parent in used:
            if parent.is_dir() and not parent.resolve().is_relative_to(directory):
                for path in {parent, *parent.iterdir()} - {parent / "__pycache__"}:
                    self._watched.watch(path)

    def _keep_products_of_copy(self, copy: Path, times_before: dict[str, int], directory: Path) -> None:
        """Keeps the files that an editable installation has written into the clean copy, for the project snapshot.

        They are found by their times. Modules count even if an ignore file lists them.
        """
        not_ignored = {found.name for found in ProjectSnapshot(copy).files}
        for found in walk(str(copy), lambda name, _: name == "build" or name.startswith(".")):
            is_written = times_before.get(found.name) != found.status.st_mtime_ns and os.path.isfile(found.path)
            if is_written and (found.name in not_ignored or found.name.endswith(_MODULE_SUFFIXES)):
                self._watched.watch(directory / found.name)  # The product must not hide an edit of that file.
                kept = self._keep_product(directory / found.name, Path(found.path).read_bytes())
                shutil.copymode(found.path, kept)

    def _keep_products_of_wheel(self, wheel: Path, directory: Path) -> None:
        """Keeps the modules that a build has generated or compiled, for the project snapshot.

        A program beside a package's source imports that source, and not the wheel.
        """
        sent = {found.name for found in files_of_package(directory, self._root)}
        with zipfile.ZipFile(wheel) as archive:
            for member in (name for name in archive.namelist() if name.endswith(_MODULE_SUFFIXES)):
                for prefix in ("", "src/"):
                    name, top = prefix + member, prefix + member.partition("/")[0]
                    is_source = name in sent and name.endswith(".py") and not name.endswith("/_version.py")
                    if top in sent and not is_source:
                        self._keep_product(directory / name, archive.read(member))

    def _keep_product(self, place: Path, data: bytes) -> Path:
        """Stores a build product in the cache, and notes that it belongs at `place` beside the source."""
        file = self._entry.products / short_hash(str(place))
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(data)
        self.products[str(place)] = str(file)
        return file

    def _generate(self, name: str, text: str) -> Path:
        """Writes a local package's metadata file or program into the cache, for the project snapshot."""
        file = self._entry.generated / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(text.encode())
        return file

    def _of_repository(self, package: Package, settings: BuildSettings) -> Package:
        """Clones a package's commit, and returns the package with a wheel built from it.

        With build settings it gets an archive instead, which hosts build.
        """
        vcs = package["vcs"]
        url, commit = vcs.get("url") or vcs.get("path", ""), vcs.get("commit-id", "")
        if vcs.get("type") != "git" or not re.fullmatch("[0-9a-f]+", commit):
            raise ProjectError(f"{package['name']} comes from a repository, but not from a commit of Git")
        # Builds are seldom reproducible, so building the same commit again would make another environment.
        built = self._entry.directory / "built" / short_hash((package["name"], commit, self._python, settings))
        if not built.exists():
            variables = {"GIT_TERMINAL_PROMPT": "0"}
            if self._credentials.has_login(url):  # Other users could read the login on a command line.
                header = f"Authorization: {self._credentials.headers_for(url)['Authorization']}"
                setting = f"http.{server_of(url)}.extraHeader"
                variables |= {"GIT_CONFIG_COUNT": "1", "GIT_CONFIG_KEY_0": setting, "GIT_CONFIG_VALUE_0": header}
                url = without_login(url)
            with tempfile.TemporaryDirectory() as clone:
                git = partial(run_tool, "git", "-C", clone, variables=variables)
                git("clone", "--no-checkout", "--filter=blob:none", "--", url, ".")
                git("fetch", "origin", commit)  # The commit of a pull request is on no branch.
                git("checkout", commit)
                git("submodule", "update", "--init", "--recursive")
                if settings == BuildSettings():
                    self._build(Path(clone, vcs.get("subdirectory", "")), built)
                else:
                    names = git("ls-files", "-z", "--recurse-submodules").split("\0")[:-1]
                    _pack(Path(clone), names, package["name"], built)
        return _with_files(package, built)

    def _build(self, source: Path, target: Path) -> None:
        """Has uv build a source distribution and a wheel, which replace the contents of `target`."""
        with _new_directory(target) as directory:
            self._uv(source, "build", "--sdist", "--wheel", "--python", self._interpreter, "--out-dir", directory)

    def _uv(self, directory: Path, *words: str | Path) -> None:
        requires = table_at(pyproject_of(directory), "build-system").get("requires", ())
        run_uv(directory, self._watched, *words, needs=map(package_name, requires))

    @cached_property
    def _interpreter(self) -> str:
        return local_interpreter(self._python)


def local_interpreter(version: str) -> str:
    """Returns the path of that Python on this machine, or else of the caller's, which can build pure packages too."""
    if version == f"3.{sys.version_info.minor}":
        return sys.executable
    try:
        return run_uv(Path.cwd(), WatchedFiles(), "python", "find", "--no-project", version)
    except PackageProblem:
        return sys.executable


def _has_compiled_wheel(built: Path) -> bool:
    return any(not wheel.name.endswith("-none-any.whl") for wheel in built.glob("*.whl"))


def _import_paths(installation: Path, directory: Path) -> tuple[str, ...] | None:
    """Returns the directories from which an editable installation imports; None if no directories can stand for it."""
    lines = [line.strip() for file in installation.glob("*.pth") for line in file.read_text("utf-8").splitlines()]
    paths = {Path(line).resolve() for line in lines if os.path.isabs(line)}
    # For a flat layout, setuptools writes an import hook with a table of the modules instead.
    for hook in installation.glob("__editable__*.py"):
        table = re.search(r"(?m)^MAPPING\b[^=]*= (\{.*\})$", hook.read_text("utf-8"))
        for module, place in ast.literal_eval(table[1] if table else "{}").items():
            parts = tuple(module.split("."))
            if Path(place).parts[-len(parts) :] != parts:  # The module is named unlike its directory.
                return None
            paths.add(Path(place).parents[len(parts) - 1].resolve())
    has_unknown_hook = not paths and any(lines) and not any(installation.glob("__editable__*"))
    if has_unknown_hook or not all(path.is_relative_to(directory) for path in paths):
        return None
    return tuple(sorted(path.relative_to(directory).as_posix() for path in paths)) or (".",)


def _pack(source: Path, names: list[str], package: str, target: Path) -> None:
    """Writes an archive for a host to build. Making a source distribution would already need the build's packages."""

    def without_traces(member: tarfile.TarInfo) -> tarfile.TarInfo:
        """Removes the owner and the time from a member, so that the archive depends only on the files."""
        member.uid, member.gid, member.uname, member.gname, member.mtime = 0, 0, "", "", _ARCHIVE_TIME
        return member

    with _new_directory(target) as directory:
        # Equal files must give equal bytes, or each resolution would make a new environment.
        file = directory / f"{package}-source.tar.gz"
        with gzip.GzipFile(file, "wb", mtime=0) as stream, tarfile.open(fileobj=stream, mode="w") as archive:
            for name in sorted(names):
                archive.add(source / name, f"{package}/{name}", recursive=False, filter=without_traces)


@contextmanager
def _new_directory(target: Path) -> Iterator[Path]:
    """Yields an empty directory, which takes the place of `target` once it is complete."""
    incomplete = target.with_name(".partial")
    for directory in (target, incomplete):
        shutil.rmtree(directory, ignore_errors=True)
    incomplete.mkdir(parents=True)
    yield incomplete
    incomplete.rename(target)


def _with_files(package: Package, built: Path) -> Package:
    """Returns a package's entry for the lock, pointing to the wheel or source archive in the directory `built`."""
    result: Package = {key: package[key] for key in ("name", "marker") if key in package}
    wheel = next(built.glob("*.whl"), None)
    if wheel is None:
        subdirectory = package.get("vcs", {}).get("subdirectory", "")
        return result | {"archive": {"path": str(next(built.glob("*.tar.gz"))), "subdirectory": subdirectory}}
    # The keys are in the order of `read_lock`, so that fetched code has the same environment as its job.
    result = {"name": package["name"], "version": wheel.name.split("-")[1], **result, "wheels": [{"path": str(wheel)}]}
    if not wheel.name.endswith("-none-any.whl"):  # Hosts of other platforms build their own.
        result["sdist"] = {"path": str(next(built.glob("*.tar.gz")))}
    return result
