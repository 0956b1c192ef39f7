"""Selects the files of a lock that a platform needs, and runs uv. Hosts and clients both do that."""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
import tempfile
import tomllib
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

import uv
from packaging import tags
from packaging.markers import Marker
from packaging.utils import canonicalize_name, parse_wheel_filename

from depalma.common.files.outside_tls import CERTIFICATE_ADVICE
from depalma.errors import DepalmaError
from depalma.model.software.environments import Platform

_LAST_LINES = 30
_PYTHON_VERSION = re.compile(r"3\.(?P<minor>\d+)(?:\.(?P<patch>\d+))?(?:[abrc]+\d+)?(?P<free_threaded>t?)")
_FILE_NAME = re.compile(r"\w[\w.+!=~-]{0,240}", re.ASCII)
_MACHINES = ("x86_64", "aarch64", "ppc64le", "s390x", "riscv64", "armv7l")
_OLD_MANYLINUX = {17: "manylinux2014", 12: "manylinux2010", 5: "manylinux1"}


class PackageProblem(DepalmaError):
    """A package cannot be selected, downloaded, built or installed."""


class Unreachable(PackageProblem):
    """A file cannot be downloaded on this machine, but perhaps on another one."""


class PackageFile(NamedTuple):
    """A wheel, a source distribution or a conda package."""

    name: str  #: of the file
    url: str  #: empty if the client has brought it
    sha256: str  #: empty if its index gives none
    package: str = ""
    version: str = ""

    @property
    def is_wheel(self) -> bool:
        return self.name.endswith(".whl")


def this_platform() -> Platform:
    name, version = platform.libc_ver()
    return Platform(platform.machine(), f"glibc {version}" if name == "glibc" else "musl")


def is_file_name(name: str) -> bool:
    """Returns whether a package file may have this name, which then cannot lead out of its directory."""
    return _FILE_NAME.fullmatch(name) is not None


def package_file(url: str, sha256: str, *, name: str = "", package: str = "", version: str = "") -> PackageFile:
    """Returns a checked `PackageFile`, by default with the name that the URL ends in. Errors: PackageProblem."""
    name = name or unquote(urlsplit(url).path.rpartition("/")[2])
    if not is_file_name(name):
        raise PackageProblem(f"{name!r} is not the name of a package file")
    if not re.fullmatch(r"(?:[0-9a-fA-F]{64})?", sha256):
        raise PackageProblem(f"the lock gives {sha256!r} for {name}, which is no SHA-256 hash")
    return PackageFile(name, url, sha256.lower(), package, version)


# ---------------------------------------------------------------- selecting


class Target:
    """A version of CPython, such as `3.12`, `3.12.1` or `3.13t`, on a platform. Errors: PackageProblem."""

    def __init__(self, python: str, host: Platform) -> None:
        version = _PYTHON_VERSION.search(python)
        if version is None:
            raise PackageProblem(f"{python!r} is not a version of Python, such as 3.12")
        minor = int(version["minor"])
        self.text = f"Python {python} on {host.machine} with {host.libc}"
        abi, platforms = f"cp3{minor}{version['free_threaded']}", _platform_tags(host)
        supported = [
            *tags.cpython_tags((3, minor), [abi], platforms),
            *tags.compatible_tags((3, minor), f"cp3{minor}", platforms),
        ]
        self._ranks = {tag: rank for rank, tag in enumerate(dict.fromkeys(supported))}
        # A client does not know the hosts' patch releases, so it takes what the oldest or the newest would need.
        patches = [version["patch"]] if version["patch"] else ["0", "99"]
        self._markers = [_marker_values(f"3.{minor}", patch, host) for patch in patches]

    def needs(self, marker: str) -> bool:
        """Returns whether a package with this environment marker is to be installed."""
        return not marker or any(Marker(marker).evaluate(values) for values in self._markers)

    def best_wheel(self, names: Iterable[str]) -> str | None:
        """Returns the name of the most specific wheel that runs on the target; None if none does."""
        ranked = []
        for name in names:
            _, _, build, wheel_tags = parse_wheel_filename(name)
            ranked += [(-self._ranks[tag], build, name) for tag in wheel_tags if tag in self._ranks]
        return max(ranked)[-1] if ranked else None

    def wheel_for(self, sdist: PackageFile, names: Iterable[str]) -> str | None:
        """Returns the best wheel among `names` for the package and version of a source distribution, if any."""
        wheels = [name for name in names if name.endswith(".whl")]
        package = canonicalize_name(sdist.package)
        of_package = [name for name in wheels if parse_wheel_filename(name)[0] == package]
        release = sdist.version.partition("+")[0]  # A build may add a local version, such as `+cu121`.
        return self.best_wheel(name for name in of_package if release in ("", name.split("-")[1].partition("+")[0]))


def is_needed(marker: str, python: str) -> bool:
    """Returns whether a package with this environment marker is installed on any kind of host."""
    return not marker or any(target.needs(marker) for target in _all_targets(python))


@cache
def _all_targets(python: str) -> list[Target]:
    """Returns this version of Python on each kind of processor that a host may have."""
    return [Target(python, Platform(machine, "musl")) for machine in _MACHINES]  # No marker asks for the libc.


def _platform_tags(host: Platform) -> list[str]:
    """Returns the platform tags of the wheels that run on a host, the preferred one first."""
    systems = ["musllinux_1_2", "musllinux_1_1"]
    if host.libc.startswith("glibc"):
        systems = []
        for minor in range(int(host.libc.split(".")[1]), 4, -1):
            systems.append(f"manylinux_2_{minor}")
            if minor in _OLD_MANYLINUX:
                systems.append(_OLD_MANYLINUX[minor])
    return [f"{system}_{host.machine}" for system in (*systems, "linux")]


def _marker_values(version: str, patch: str, host: Platform) -> dict[str, str]:
    """Returns the values with which environment markers (PEP 508) are evaluated for CPython on a host."""
    return {
        "implementation_name": "cpython",
        "implementation_version": f"{version}.{patch}",
        "os_name": "posix",
        "platform_machine": host.machine,
        "platform_python_implementation": "CPython",
        "platform_release": "6.0",  # A real kernel's release is no valid version. Only markers for macOS use it.
        "platform_system": "Linux",
        "python_full_version": f"{version}.{patch}",
        "python_version": version,
        "sys_platform": "linux",
    }


def files_of(lock_text: str, python: str, host: Platform) -> list[PackageFile]:
    """Returns a file for each package of a `pylock.toml` that is needed: its best wheel, or else its source.

    `packaging.pylock` does the same, but Snakemake cannot be installed beside a release that has it.

    Errors: PackageProblem.
    """
    target = Target(python, host)
    try:
        packages = tomllib.loads(lock_text).get("packages", [])
        return [_file_of(package, target) for package in packages if target.needs(package.get("marker", ""))]
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise PackageProblem(f"the lock is not a valid pylock.toml: {type(error).__name__}: {error}") from error


def _file_of(package: dict[str, Any], target: Target) -> PackageFile:
    """Returns the file to install for one package of a `pylock.toml`: its best wheel, or else its archive or sdist."""
    name, version = package["name"], package.get("version", "")

    def file_for(entry: dict[str, Any]) -> PackageFile:
        """Converts the lock's entry for a wheel, an archive or an sdist of this package."""
        file_name = entry.get("name") or os.path.basename(entry.get("path", ""))
        sha256 = entry.get("hashes", {}).get("sha256", "")
        return package_file(entry.get("url", ""), sha256, name=file_name, package=name, version=version)

    wheels = {file.name: file for file in map(file_for, package.get("wheels", []))}
    best = target.best_wheel(wheels)
    if best is not None:
        return wheels[best]
    other = package.get("archive") or package.get("sdist")
    if other is None:
        raise PackageProblem(f"{name} {version} has no wheel for {target.text}, and no source distribution")
    return file_for(other)


# ---------------------------------------------------------------- running uv


def uv_program() -> str:
    """Returns the path of the uv that was installed with Depalma, or else of one on PATH. Errors: PackageProblem."""
    try:
        return uv.find_uv_bin()
    except FileNotFoundError:
        found = shutil.which("uv")
    if found is None:
        raise PackageProblem("the program uv is missing: install Depalma again, with its dependencies")
    return found


def run_tool(
    *words: str | Path, variables: Mapping[str, str | None] | None = None, directory: Path | None = None
) -> str:
    """Runs a program and returns its output. A variable with the value None is unset.

    Errors: PackageProblem with the last lines of its messages.
    """
    environment = {**os.environ, "NO_COLOR": "1", **(variables or {})}
    done = subprocess.run(
        words,
        cwd=directory,
        env={name: value for name, value in environment.items() if value is not None},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
    if done.returncode:
        lines = (done.stderr or done.stdout).strip().splitlines()[-_LAST_LINES:]
        if "invalid peer certificate" in done.stderr:  # uv's hint names a flag, which users cannot pass to it.
            lines = [*(line for line in lines if "--tls-ca-store" not in line), CERTIFICATE_ADVICE]
        raise PackageProblem("\n".join(lines) or f"{words[0]} has ended with code {done.returncode}")
    return done.stdout.strip()


def fetch_python(version: str, host: Platform, directory: Path) -> None:
    """Has uv download the archive of a Python into `directory`. Errors: PackageProblem."""
    request = f"cpython-{version}-linux-{host.machine}-{'gnu' if host.libc.startswith('glibc') else 'musl'}"
    with tempfile.TemporaryDirectory() as unused:  # uv cannot download without installing.
        words = ["python", "install", "--no-bin", "--install-dir", unused, request]
        # In a project's directory, uv would refuse to work if the project pins another release of it.
        run_tool(uv_program(), "--project", unused, *words, variables={"UV_PYTHON_CACHE_DIR": str(directory)})
