"""Fetches the files of an environment that the hosts cannot: they reach no index, or it needs credentials."""

from __future__ import annotations

import os
import sys
import time
import tomllib
from collections.abc import Callable
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from depalma.client.project.cache import CacheEntry, Delivery, Resolution, WatchedFiles, short_hash
from depalma.client.project.conda import micromamba_program
from depalma.client.project.credentials import Credentials, server_of, without_credentials, without_login
from depalma.client.project.indexes import Indexes
from depalma.client.project.local_packages import local_interpreter
from depalma.client.project.lock import file_entries
from depalma.client.project.request import ProjectError, ProjectRequest
from depalma.client.project.uv_files import read_settings
from depalma.client.project.uv_setup import UvSetup
from depalma.common.files import package_downloads, package_files
from depalma.common.files.http_downloads import Session
from depalma.common.files.package_builds import build_wheel
from depalma.common.files.package_files import PackageFile, PackageProblem, Target
from depalma.model.software.environments import ClusterNeeds, EnvironmentCheck, Platform, PlatformNeeds
from depalma.model.software.projects import BuildSettings

#: How long a server may be silent if the hosts can do without its files.
_BRIEFLY_S = 5.0


class Fetcher:
    """Fetches for one resolution, into its cache entry. `tell` takes lines for the user."""

    def __init__(
        self, request: ProjectRequest, resolution: Resolution, entry: CacheEntry, tell: Callable[[str], None]
    ) -> None:
        self._resolution = resolution
        self._environment = resolution.environment
        self._downloads = entry.downloads
        self._tell = tell
        texts = [*request.packages, request.script_metadata or "", *resolution.private_urls.values()]
        self._credentials = Credentials(resolution.watched, texts)

    def question(self) -> EnvironmentCheck:
        """Returns what the hosts are to check: whether they reach one file of each public server, and whether they have
        the Python.
        """
        packages = tomllib.loads(self._environment.pylock).get("packages", ())
        urls = [file["url"] for package in packages for file in file_entries(package) if "url" in file]
        urls += [package.url for of_platform in self._environment.conda.values() for package in of_platform]
        by_server = {server_of(url): url for url in urls if not self._is_private(url)}
        return EnvironmentCheck(tuple(by_server.values()), "" if self._environment.conda else self._resolution.python)

    def _is_private(self, url: str) -> bool:
        """Returns whether a download needs a login. Hosts never get logins, so this machine has to fetch the file."""
        return url in self._resolution.private_urls or self._credentials.has_login(url)

    def fetch(self, needs: ClusterNeeds) -> Delivery:
        """Downloads the packages and the Python that the hosts cannot get themselves, and returns their paths.

        `needs` says for each platform which servers are out of reach. Downloads that no cluster needs any more are
        removed. If a host has the environment, a failed download is no error. It is still tried, so that the job can
        do without that host later. Errors: ProjectError.
        """
        self._downloads.mkdir(exist_ok=True)
        paths: list[Path] = []
        unusable: list[PackageProblem] = []
        # While no host is there to ask, the best guess is that they are like this machine.
        platforms = needs.platforms or [PlatformNeeds(*likely_platform(), (), False)]
        for of_platform in platforms:
            platform = Platform(of_platform.machine, of_platform.libc)
            try:
                files = self._files_for(platform)
            except PackageProblem as problem:  # The job can still run on the other platforms.
                unusable.append(problem)
                continue
            closed = {server_of(url) for url in of_platform.unreachable}
            wanted = [one for one in files if one.url and (self._is_private(one.url) or server_of(one.url) in closed)]
            try:
                paths += self._download(wanted, platform, is_patient=not of_platform.is_installed)
            except ProjectError:
                if not any(one.is_installed for one in platforms):
                    raise
                continue
            if of_platform.needs_python:
                paths += self._python_for(platform)
        if len(unusable) == len(platforms):
            raise ProjectError(f"no host can install the project's packages: {unusable[0]}")

        by_name = {path.name: str(path) for path in paths}
        if sys.platform == "linux" and likely_platform().conda_name in self._environment.conda:
            by_name[f"micromamba-{likely_platform().conda_name}"] = micromamba_program()
        self._remove_all_but(by_name)
        return Delivery(time.time(), needs, by_name)

    def _files_for(self, platform: Platform) -> list[PackageFile]:
        """Returns the conda and Python package files that a host of this platform would install."""
        conda = self._environment.conda.get(platform.conda_name, ())
        files = [package_files.package_file(package.url, package.sha256) for package in conda]
        if self._environment.pylock:
            files += package_files.files_of(self._environment.pylock, self._resolution.python, platform)
        return files

    def _download(self, files: list[PackageFile], platform: Platform, *, is_patient: bool) -> list[Path]:
        """Downloads package files into the cache, builds wheels for those that are source archives, and returns the
        paths of both. Only if it `is_patient` does it try again after a failure. Errors: ProjectError.
        """
        if not all((self._downloads / file.name).exists() for file in files):
            self._tell(f"downloading packages to send them to the hosts ({len(files)})")
        private = self._resolution.private_urls
        with_tokens = [file._replace(url=without_login(private.get(file.url, file.url))) for file in files]
        trust = self._resolution.trust
        new_session = partial(Session, authorities=trust.authorities, insecure_hosts=trust.insecure_hosts)
        if not is_patient:
            new_session = partial(new_session, timeout_s=_BRIEFLY_S, patience_s=0)
        try:
            package_downloads.download(with_tokens, self._downloads, self._credentials.headers_for, new_session)
        except (PackageProblem, OSError) as error:
            cause = without_credentials(str(error))
            raise ProjectError(f"the hosts need a package that this machine cannot download: {cause}") from None
        sources = [file for file in files if file.package and not file.is_wheel]
        wheels = [self._wheel_of(source, platform) for source in sources]
        return [*(self._downloads / file.name for file in files), *filter(None, wheels)]

    def _wheel_of(self, source: PackageFile, platform: Platform) -> Path | None:
        """Builds a wheel from a source archive on this machine, since a host without an index cannot get the build
        tools.

        Returns None if a host has to build it after all.
        """
        python = self._resolution.python
        target = Target(python, platform)
        settings = self._environment.builds.get(source.package, BuildSettings())
        if settings.needs_environment:
            return None
        # A wheel must not be reused after its source or its settings have changed.
        built = self._downloads / f"built-{short_hash((source, settings))}"
        built.mkdir(exist_ok=True)
        if target.wheel_for(source, os.listdir(built)) is None:
            self._tell(f"building {source.package}, which has no wheel")
            try:
                named = Indexes(trusted=self._resolution.trust.insecure_hosts)
                with UvSetup(read_settings(Path.cwd(), WatchedFiles()), WatchedFiles(), named).in_file() as variables:
                    here = replace(settings, variables=variables | settings.variables)
                    build_wheel(self._downloads / source.name, local_interpreter(python), built, here)
            except PackageProblem as problem:
                self._tell(f"that failed here, so a host will try it:\n{without_credentials(str(problem))}")
        name = target.wheel_for(source, os.listdir(built))
        return built / name if name else None

    def _python_for(self, platform: Platform) -> list[Path]:
        """Downloads the project's Python for a platform, and returns its archive.

        After a failure the list is empty, and a host tries it.
        """
        python = self._resolution.python
        directory = self._downloads / f"python-{python}-{platform.machine}-{platform.libc.split()[0]}"
        if not any(directory.glob("*.tar.*")):
            self._tell(f"downloading Python {python}, which the hosts do not have")
            try:
                package_files.fetch_python(python, platform, directory)
            except PackageProblem as problem:
                self._tell(f"that failed here, so a host will try it:\n{without_credentials(str(problem))}")
        return list(directory.glob("*.tar.*"))

    def _remove_all_but(self, names: dict[str, str]) -> None:
        """Removes the downloads of earlier versions of the project."""
        wanted = set(names).union(*(delivery.files for delivery in self._resolution.deliveries.values()))
        for path in [*self._downloads.iterdir(), *self._downloads.glob("built-*/*.whl")]:
            if path.is_file() and path.name not in wanted:
                path.unlink()


def likely_platform() -> Platform:
    """Returns the platform of this machine, or the most common one if this machine could not be a host."""
    return package_files.this_platform() if sys.platform == "linux" else Platform("x86_64", "glibc 2.28")
