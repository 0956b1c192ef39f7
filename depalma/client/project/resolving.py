"""Resolves a project, and describes its environment without paths or credentials of this machine."""

from __future__ import annotations

import hashlib
import re
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from depalma.client.project.cache import CacheEntry, Resolution, WatchedFiles
from depalma.client.project.credentials import public_url, without_credentials
from depalma.client.project.index_pages import FORBIDDEN_ADVICE
from depalma.client.project.local_packages import LocalPackages
from depalma.client.project.lock import Package, file_entries, lock_text
from depalma.client.project.request import INSTALLED, ProjectError, ProjectRequest
from depalma.client.project.resolver import Resolver
from depalma.client.project.uv_setup import build_settings
from depalma.common.files.package_files import PackageProblem
from depalma.model.software.environments import Platform
from depalma.model.software.projects import FETCHED_LOCK, OWN_PACKAGES, BuildSettings, CondaPackage, Environment

#: Without a lock, new releases are looked for after this time.
_UNLOCKED_S = 86400.0


def resolve(request: ProjectRequest, entry: CacheEntry, platforms: Sequence[Platform]) -> Resolution:
    """Returns a new resolution for hosts of these platforms. Errors: ConfigError, with the resolver's own words."""
    with tempfile.TemporaryDirectory(prefix="depalma-") as temporary:
        scratch = Path(temporary).resolve()
        try:
            return _resolve(request, entry, Resolver(request, scratch, platforms))
        except (PackageProblem, OSError) as error:
            words = re.sub(rf"[./]*{re.escape(str(scratch)[1:])}/(\w+/)?", "", without_credentials(str(error)))
            words += f"\n{FORBIDDEN_ADVICE}" if "403 Forbidden" in words else ""
            words += _advice_for_fetched_code(Path(request.root)) if request.root else ""
            raise ProjectError(f"the packages of the project cannot be resolved:\n{words}") from None


def dependencies_of(addresses: list[str], request: ProjectRequest) -> list[str]:
    """Returns what these packages need from indexes, as exact requirements; nothing if that cannot be resolved here."""
    with tempfile.TemporaryDirectory(prefix="depalma-") as temporary, suppress(PackageProblem, ProjectError):
        return Resolver(ProjectRequest(request.root, packages_from=INSTALLED), Path(temporary), ()).needed_by(addresses)
    return []


def _advice_for_fetched_code(root: Path) -> str:
    """Returns advice for a failed resolution of a job's fetched code whose lock was deleted; otherwise an empty text.

    Such code has no Git history, and lacks the directories around the original project.
    """
    if not (root / OWN_PACKAGES).is_dir() or (root / FETCHED_LOCK).exists():
        return ""
    advice = "\nThis code was fetched from a job. If its version comes from Git, set SETUPTOOLS_SCM_PRETEND_VERSION"
    kept = sorted([*root.glob(f"{OWN_PACKAGES}/source/*"), *root.glob(f"{OWN_PACKAGES}/files/*.whl")])
    if kept:
        paths = ", ".join(f"./{path.relative_to(root).as_posix()}" for path in kept)
        advice += f". If a dependency's path leads out of the project, change it to its copy among: {paths}"
    return advice


def _resolve(request: ProjectRequest, entry: CacheEntry, resolver: Resolver) -> Resolution:
    """Resolves the packages, builds the local ones, and takes paths and credentials out of the lock that is sent to the
    cluster.
    """
    locked = resolver.packages()
    local = LocalPackages(entry, resolver.python, resolver.watched, resolver.credentials(), request.root)
    packages, builds = _for_hosts(locked, local, resolver.uv_settings)
    if resolver.fetched:
        builds |= resolver.fetched.builds

    private = _PrivateParts(resolver.watched)
    for index in resolver.indexes:
        private.take_from_url(index)
    for package in packages:
        for file in file_entries(package):
            private.take_from(file)
    conda = {
        platform: tuple(CondaPackage(private.take_from_url(one.url), one.sha256) for one in of_platform)
        for platform, of_platform in sorted(resolver.conda.items())
    }
    trust = resolver.trust()
    added = ["added packages"] if request.packages else []
    return Resolution(
        watched=resolver.watched.fingerprints,
        expires_at=None if resolver.is_locked else time.time() + _UNLOCKED_S,
        environment=Environment(
            python=resolver.python,
            pylock=lock_text(packages) if packages else "",
            conda=conda,
            builds=builds,
            variables=resolver.variables,
        ),
        packages_from=" and ".join(filter(None, [resolver.source_name, *added])),
        package_count=len({package["name"] for package in packages}) + max(map(len, conda.values()), default=0),
        python=resolver.python,
        own_packages=local.own,
        built_sources=local.built_sources,
        products=local.products,
        fetched_import_paths=resolver.fetched.import_paths if resolver.fetched else None,
        local_files=private.files,
        private_urls=private.urls,
        trust=trust,
        platforms=[one.conda_name for one in resolver.platforms if one.libc != "musl"],
        warnings=resolver.warnings,
    )


def _for_hosts(
    locked: list[Package], local: LocalPackages, uv_settings: dict[str, Any]
) -> tuple[list[Package], dict[str, BuildSettings]]:
    """Prepares the local packages of a lock, and returns the packages that hosts install.

    It also returns the build settings of those that hosts may have to build. Pure Python packages of this machine are
    left out, since they travel as source.
    """
    packages, builds = [], {}
    for original in locked:
        settings = build_settings(uv_settings, original["name"])
        package = local.prepare(original, settings)
        if package is None:
            continue
        packages.append(package)
        settings = replace(settings, subdirectory=package.get("archive", {}).get("subdirectory", ""))
        if "archive" in package and "vcs" in original and "version" in original:  # The archive has no tags of Git.
            version = {"SETUPTOOLS_SCM_PRETEND_VERSION": original["version"]}
            settings = replace(settings, variables=version | settings.variables)
        if settings != BuildSettings() and {"sdist", "archive"} & package.keys():
            builds[package["name"]] = settings
    return packages, builds


class _PrivateParts:
    """The paths and credentials that were taken out of a lock."""

    def __init__(self, watched: WatchedFiles) -> None:
        self.files: dict[str, str] = {}
        self.urls: dict[str, str] = {}
        self._watched = watched

    def take_from_url(self, url: str) -> str:
        """Returns a URL without its credentials, and keeps the original for downloads on this machine."""
        public = public_url(url)
        if public != url.partition("#")[0]:
            self.urls[public] = url
        return public

    def take_from(self, file: dict[str, Any]) -> None:
        """Removes the credentials or the local path from the entry of a package file.

        A local file is then named by its file name and hash.
        """
        file.pop("upload-time", None)
        if "url" in file:
            file["url"] = self.take_from_url(file["url"])
            file.pop("path", None)
            return
        path = Path(file.get("path", ""))
        if not self._watched.watch(path) or not path.is_file():
            raise ProjectError(f"the lock names the package file {path}, which does not exist")
        with path.open("rb") as stream:
            sha256 = hashlib.file_digest(stream, "sha256").hexdigest()
        if file.get("hashes", {}).get("sha256", sha256) != sha256:
            raise ProjectError(f"{path} has changed since it was locked. Lock the project anew, and submit again")
        file.update(path=path.name, hashes={"sha256": sha256})
        self.files[path.name] = str(path)
