"""Stores a project in a cluster. While its lock is unchanged, neither uv nor the code that drives it is loaded.

The files that builds add to a snapshot, such as `_version.py`, come from the cache, or with fetched code.
"""

from __future__ import annotations

import json
import os
import posixpath
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from depalma.client.api_call import ApiCall
from depalma.client.http.transport import JSON, Request
from depalma.client.output.progress_bar import TransferBar
from depalma.client.project.cache import CacheEntry, Delivery, OwnPackage, Resolution, cache_entry
from depalma.client.project.fetched_code import check_is_sent
from depalma.client.project.project_snapshot import ProjectSnapshot, chosen_files, git_facts, left_out_line
from depalma.client.project.request import ProjectError, ProjectRequest
from depalma.client.transfers import blobs
from depalma.client.transfers.trees import upload_tree
from depalma.common.files.tree_packing import scan
from depalma.common.files.walker import Found, look_at, walk
from depalma.errors import ArchiveError
from depalma.model.jobs import Payload, Project
from depalma.model.software.environments import ClusterNeeds, EnvironmentCheck, Platform
from depalma.model.software.projects import (
    FETCHED_FILES,
    FETCHED_LOCK,
    FETCHED_NAMES,
    FETCHED_START,
    OWN_PACKAGES,
    PRODUCTS_LIST,
)

#: How long the client assumes that the hosts still reach the same package servers.
_RECHECK_S = 300.0
_CHECK_S = 20.0  #: how long hosts may take to find that out
_Stamp = tuple[int, int, int]


class Cluster(NamedTuple):
    """How to reach a cluster, and the user."""

    name: str  #: identifies the cluster in the cache
    run: Callable[[ApiCall[Any]], Any]
    tell: Callable[[str], None]
    warn: Callable[[str], None]  #: Unlike `tell`, it also reaches a script or a log.
    is_quiet: bool = False  #: `tell` prints nothing, so what is told only once has to wait


class SentProject:
    """Resolves a project, takes its snapshot, and stores both. Errors: ConfigError, Rejected, NoLeader."""

    def __init__(self, request: ProjectRequest, cluster: Cluster) -> None:
        self._request = request
        self._cluster = cluster
        self._resolution: Resolution | None = None
        self._snapshots: dict[Path, ProjectSnapshot] = {}
        #: By path: the files and directories, when they were last found to be as they were sent.
        self._unchanged: dict[str, _Stamp] = {}
        self.project = Project(name=_printable(os.path.basename(request.root)), interpreter=request.interpreter)
        try:
            self._send()
        except ArchiveError as error:
            raise ProjectError(f"the project cannot be sent: {error}") from error
        except OSError as error:
            raise ProjectError(
                f"the project cannot be sent: {error.filename or request.root}: {error.strerror}"
            ) from error

    def is_current(self) -> bool:
        """Returns whether the project's files and packages are unchanged since it was sent.

        This does not ask the cluster. Errors: ConfigError.
        """
        return (self._resolution is None or self._resolution.is_current()) and self.has_same_files()

    def has_same_files(self) -> bool:
        """Returns whether the project's files are unchanged since it was sent. Errors: ConfigError.

        Applying the ignore rules is slow. A new file changes its directory, so mostly the known paths tell enough.
        """
        try:
            if self._unchanged and all(_stamp(os.lstat(path)) == stamp for path, stamp in self._unchanged.items()):
                return True
            roots = {f"{root}/.": _stamp(os.stat(root)) for root in self._snapshots}
            snapshots = list(map(ProjectSnapshot, self._snapshots))
        except OSError:
            return False
        now = _watched(snapshots)
        if any(one.secrets for one in snapshots) or _contents(now) != _contents(_watched(self._snapshots.values())):
            return False
        self._unchanged = roots | {found.path: _stamp(found.status) for found in now}
        return True

    def _send(self) -> None:
        """Lists the project's files, resolves its packages unless the cache has them, and uploads both."""
        request, root = self._request, Path(self._request.root)
        files: list[Found] = []
        if request.root:
            files = self._files_of(root)  # It comes first, so that a forgotten data set is refused at once.
            git = git_facts(root)
            start = _relative(Path(request.here), root)
            if start is None:
                start = (root / FETCHED_START).read_text("utf-8") if (root / FETCHED_START).is_file() else ""
            check_is_sent(root / start, root)
            self.project = replace(self.project, directory=start, git_commit=git.commit, git_dirty=git.is_dirty)
            self.project = replace(self.project, origins=_origins({root: ""}))

        with cache_entry(request) as entry:
            if request.interpreter:
                self._cluster.run(ask_hosts(EnvironmentCheck()))
                # Nothing is installed, so this stands in for an editable installation.
                self.project = replace(
                    self.project, import_paths=("src",) if request.root and (root / "src").is_dir() else ()
                )
            else:
                resolution = self._resolution = entry.load()
                if resolution is None or self._lacks_a_platform(resolution):
                    resolution = self._resolution = self._resolve(entry)
                    files = self._files_of(root) if request.root else []  # That may have taken minutes.
                self._send_environment(resolution, entry)
                files = self._with_own_packages(files, resolution, entry)
            if request.uses is not None:
                files = chosen_files(files, request.uses, self.project.directory)
                self.project = replace(self.project, is_partial=True)
            # Fetched code has no such list if its job had packages, but no snapshot.
            if files or (request.root and ((root / FETCHED_NAMES).exists() or not (root / FETCHED_LOCK).exists())):
                with TransferBar("sending the project") as bar:
                    source = self._cluster.run(
                        upload_tree(root if request.root else entry.directory, files, "snapshot", bar)
                    )
                self.project = replace(self.project, source=source)
            self._tell_of_left_out(entry)

    # ------------------------------------------------------------ the source

    def _files_of(self, directory: Path) -> list[Found]:
        """Returns the files of a directory that are sent, and keeps the listing for `is_current`."""
        snapshot = self._snapshots[directory] = ProjectSnapshot(directory)
        snapshot.require_choices()
        return list(snapshot.files)

    def _with_own_packages(self, files: list[Found], resolution: Resolution, entry: CacheEntry) -> list[Found]:
        """Returns the files of the project snapshot together with what the project's own packages need.

        That is their metadata, their sources from outside the project, and what their builds have made. It also sets
        the `import_paths` of `project`.
        """
        root = Path(self._request.root)
        places = {root: ""} if self._request.root else {}
        added = self._own_packages(resolution.own_packages, entry, places)
        self.project = replace(self.project, origins=_origins(places))
        products = _products_at(places, resolution.products)
        if resolution.fetched_import_paths is not None:
            top = root if self._request.root else Path(self._request.packages_from).parent
            added, products = _fetched_packages(top) + added, _fetched_products(top) + products
            import_paths = dict.fromkeys((*self.project.import_paths, *resolution.fetched_import_paths))
            self.project = replace(self.project, import_paths=tuple(import_paths))
        if products:
            added += [*products, _list_of_products(products, entry.directory / "products.json")]
        if snapshot := self._snapshots.get(root):  # Products are sent although they are ignored.
            names = {found.name for found in products}
            snapshot.ignored = [name for name in snapshot.ignored if name not in names]
        return list({found.name: found for found in (*files, *added)}.values())

    def _own_packages(self, packages: Sequence[OwnPackage], entry: CacheEntry, places: dict[Path, str]) -> list[Found]:
        """Makes the project's own packages importable, and notes in `places` where the snapshot has each.

        Returns the files that must be added to the snapshot.
        """
        if not packages:
            return []
        root = Path(self._request.root)
        sent = {found.name for found in self._snapshots[root].files} if self._request.root else set()
        files = _moved(list(scan(entry.generated)), OWN_PACKAGES)
        import_paths = []
        for package in packages:
            place = _relative(Path(package.directory), root)
            is_sent = place is not None and any(
                posixpath.join(place, one) in sent for one in ("pyproject.toml", "setup.py")
            )
            if place is None or not is_sent:  # It lies outside of the project, or in a directory that Git ignores.
                place = f"{OWN_PACKAGES}/source/{package.name}"
                files += _moved(self._files_of(Path(package.directory)), place)
            places[Path(package.directory)] = place
            import_paths += [posixpath.normpath(posixpath.join(place, path)) for path in package.import_paths]
        self.project = replace(self.project, import_paths=(*import_paths, f"{OWN_PACKAGES}/metadata"))
        return files

    def _tell_of_left_out(self, entry: CacheEntry) -> None:
        """Names the ignored files when their list changes."""
        # A compiled package from elsewhere is in no snapshot, but its build lacked the ignored files too.
        built = [Path(source.directory) for source in self._resolution.built_sources] if self._resolution else []
        elsewhere = [ProjectSnapshot(one) for one in built if not any(map(one.is_relative_to, self._snapshots))]
        for snapshot in elsewhere:
            snapshot.require_choices()
        line, told = (
            _printable(left_out_line([*self._snapshots.values(), *elsewhere])),
            entry.directory / "left-out-told",
        )
        if line and not self._cluster.is_quiet and not (told.exists() and told.read_bytes() == line.encode()):
            self._cluster.tell(line)
            told.write_bytes(line.encode())

    # ------------------------------------------------------------ the environment

    def _platforms(self) -> list[Platform]:
        """Returns the platforms of the cluster's hosts, or a guess if it has no host."""
        from depalma.client.project.fetching import likely_platform

        needs: ClusterNeeds = self._cluster.run(ask_hosts(EnvironmentCheck()))
        return [Platform(one.machine, one.libc) for one in needs.platforms] or [likely_platform()]

    def _lacks_a_platform(self, resolution: Resolution) -> bool:
        """Returns whether the cluster has a new platform. Conda packages were chosen only for those that it had."""
        if not resolution.environment.conda:
            return False
        return any(one.conda_name not in resolution.platforms for one in self._platforms() if one.libc != "musl")

    def _resolve(self, entry: CacheEntry) -> Resolution:
        """Resolves the project's packages for the platforms of the hosts, and stores the resolution in the cache."""
        from depalma.client.project.resolving import resolve

        platforms = self._platforms()
        self._cluster.tell("resolving the project's packages")
        resolution = resolve(self._request, entry, platforms)
        entry.save(resolution)
        return resolution

    def _delivery(self, resolution: Resolution, entry: CacheEntry) -> Delivery:
        """Returns the package files that the hosts cannot download, and fetches them if necessary.

        The hosts are asked again after `_RECHECK_S`.
        """
        known = resolution.deliveries.get(self._cluster.name)
        if known is not None and not all(map(os.path.exists, known.files.values())):
            known = None
        if known is not None and known.needs.platforms and 0 <= time.time() - known.checked_at < _RECHECK_S:
            return known

        from depalma.client.project.fetching import Fetcher

        fetcher = Fetcher(self._request, resolution, entry, self._cluster.tell)
        question = replace(fetcher.question(), environment=self._upload_environment(resolution).digest)
        needs: ClusterNeeds = self._cluster.run(ask_hosts(question))
        if known is not None and known.needs == needs:
            delivery = replace(known, checked_at=time.time())
        else:
            delivery = fetcher.fetch(needs)
        resolution.deliveries[self._cluster.name] = delivery
        entry.save(resolution)
        return delivery

    def _upload_environment(self, resolution: Resolution) -> Payload:
        description: Payload = self._cluster.run(blobs.upload(msgspec.json.encode(resolution.environment)))
        return description

    def _send_environment(self, resolution: Resolution, entry: CacheEntry) -> None:
        """Uploads the description of the environment and the package files that hosts cannot get, and enters them into
        `project`.
        """
        for warning in resolution.warnings:
            self._cluster.warn(warning)
        paths = self._delivery(resolution, entry).files | resolution.local_files
        self.project = replace(
            self.project,
            wheels=self._cluster.run(upload_packages(paths, entry.downloads)),
            environment=self._upload_environment(resolution),  # Long downloads may have outlasted an earlier upload.
            packages_from=_printable(resolution.packages_from),
            package_count=resolution.package_count,
            python=resolution.python,
            has_build_settings=bool(resolution.environment.builds),
        )


def ask_hosts(question: EnvironmentCheck) -> ApiCall[ClusterNeeds]:
    """Asks the leader for the hosts' platforms, and which of the question's URLs and Python they lack."""
    wait_s = _CHECK_S if question.urls or question.python else 0.0
    answer = yield Request("POST", "/v1/environments/check", msgspec.json.encode(question), JSON, wait_s=wait_s)
    return msgspec.json.decode(answer.body, type=ClusterNeeds)


def upload_packages(paths: dict[str, str], downloads: Path) -> ApiCall[Payload | None]:
    """Stores package files, which are given by name, as a flat tree. Returns None if there are none."""
    if not paths:
        return None
    files = [Found(name=name, status=os.stat(path), path=os.path.realpath(path)) for name, path in paths.items()]
    with TransferBar("sending packages") as bar:
        return (yield from upload_tree(downloads, files, "packages", bar))


def _origins(places: dict[Path, str]) -> dict[str, str]:
    """Returns the `origins` of a project whose snapshot has these directories at these places."""
    return {real: place for path, place in places.items() if (real := os.path.realpath(path)).isprintable()}


def _relative(path: Path, root: Path) -> str | None:
    """Returns a path relative to `root`, with slashes: empty for `root` itself, and None if it lies outside."""
    return "/".join(path.relative_to(root).parts) if path.is_relative_to(root) else None


def _moved(files: list[Found], place: str) -> list[Found]:
    """Returns the files with names below the directory `place` of the project snapshot. Nothing moves on disk."""
    return [found._replace(name=f"{place}/{found.name}") for found in files]


def _watched(snapshots: Iterable[ProjectSnapshot]) -> list[Found]:
    """Returns the entries of snapshots, without the program's own output, which each of its prints would change."""
    outputs = set()
    for descriptor in (1, 2):
        with suppress(OSError):  # It is closed.
            status = os.fstat(descriptor)
            outputs.add((status.st_dev, status.st_ino))
    outputs = {(device, inode) for device, inode in outputs if inode}  # Windows may give no numbers.
    return [one for each in snapshots for one in each.files if (one.status.st_dev, one.status.st_ino) not in outputs]


def _contents(entries: list[Found]) -> list[tuple[str, _Stamp | None]]:
    """Returns what stands for the contents of a snapshot. The times of a directory change with ignored files too."""
    return [(one.name, None if one.is_directory else _stamp(one.status)) for one in entries]


def _stamp(status: os.stat_result) -> _Stamp:
    """Returns the size and times of a file, which reveal edits without reading the contents."""
    return status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _printable(text: str) -> str:
    return "".join(character if character.isprintable() else "?" for character in text)


def _products_at(places: dict[Path, str], products: dict[str, str]) -> list[Found]:
    """Returns the cached build products as files of a project snapshot.

    `places` says where the snapshot has each source directory. Errors: OSError.
    """
    files = []
    for original, kept in products.items():
        directory = next((parent for parent in Path(original).parents if parent in places), None)
        if directory is not None:
            name = posixpath.join(places[directory], Path(original).relative_to(directory).as_posix())
            files.append(look_at(name, kept))
    return files


def _list_of_products(products: list[Found], file: Path) -> Found:
    """Returns the file PRODUCTS_LIST for a project snapshot, which names its build products.

    The content is kept in `file`. Errors: OSError.
    """
    data = json.dumps(sorted({found.name for found in products})).encode()
    if not file.exists() or file.read_bytes() != data:  # A new time would make a new snapshot.
        file.write_bytes(data)
    return look_at(PRODUCTS_LIST, str(file))


def _fetched_packages(top: Path) -> list[Found]:
    """Returns the files of the project's own packages in the code that `result --code` has fetched to `top`.

    These are their metadata, their programs, and sources from outside the project. Errors: OSError.
    """
    if not (top / OWN_PACKAGES).is_dir():
        return []
    files = scan(
        top / OWN_PACKAGES, lambda name, _: f"{OWN_PACKAGES}/{name}" in (FETCHED_FILES, FETCHED_NAMES, FETCHED_START)
    )
    return [found._replace(name=f"{OWN_PACKAGES}/{found.name}") for found in files]


def _fetched_products(top: Path) -> list[Found]:
    """Returns the files that builds had added to a job's code, such as `_version.py`, once that is fetched to `top`.

    Its `.gitignore` would leave them out of a new project snapshot. Errors: ProjectError, OSError.
    """
    if not (top / PRODUCTS_LIST).exists():
        return []
    try:
        names = msgspec.json.decode((top / PRODUCTS_LIST).read_bytes(), type=set[str])
    except msgspec.DecodeError as error:
        raise ProjectError(f"{top / PRODUCTS_LIST} is damaged ({error}); fetch the code again") from None
    # The list may be somebody else's. Walking finds only what really lies in the directory.
    wanted = names | {parent.as_posix() for name in names for parent in Path(name).parents}
    return [found for found in walk(os.fspath(top), lambda name, _: name not in wanted) if found.name in names]
