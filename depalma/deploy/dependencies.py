"""Gathers the wheels of all dependencies for the Python of another machine."""

from __future__ import annotations

import importlib.metadata
import operator
import platform
import re
import subprocess
import sys
import sysconfig
import zipfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from msgspec import Struct

from depalma.deploy import wheels

PYTHON_MARK = "depalma-python "
_REPORT = re.compile(
    rf"{PYTHON_MARK}(?P<tag>\S+\d)(?P<abi_flags>[a-z]*) (?P<platform>\S+) (?P<python>.+)"
    r"(?:\nglibc (?P<glibc>\d+\.\d+))?"
)
#: Earlier releases of pip choose wheels of the stable ABI for a free-threaded Python, which cannot load them.
_FREE_THREADED_PIP = "pip>=24.1"
_PYTHON_MARKER = re.compile(r"""python(?:_full)?_version\s*(<=|>=|==|!=|<|>)\s*["']3\.(\d+)""")
_COMPARE = {
    "<": operator.lt,
    "<=": operator.le,
    "==": operator.eq,
    "!=": operator.ne,
    ">=": operator.ge,
    ">": operator.gt,
}


class RemotePython(Struct, frozen=True):
    """The Python of a machine on which the release is not installed yet."""

    tag: str  #: cpython-311
    platform: str  #: linux-x86_64
    python: str  #: its path
    glibc: str = ""  #: 2.36; empty: another C library
    abi_flags: str = ""  #: `t` for a free-threaded build, which needs wheels of its own

    @classmethod
    def read(cls, output: bytes) -> RemotePython | None:
        """Finds the machine's Python in the output of KEEPER; returns None if there is none."""
        found = _REPORT.search(output.decode("utf-8", "replace"))
        return cls(**found.groupdict("")) if found else None

    @property
    def kind(self) -> tuple[str, str, str]:
        """The properties that decide which wheels this Python can use."""
        return self.tag + self.abi_flags, self.platform, self.glibc

    @property
    def version(self) -> str:
        """The Python version, such as 3.11."""
        return f"3.{self.tag.rpartition('-')[2][1:]}"

    @property
    def is_free_threaded(self) -> bool:
        return "t" in self.abi_flags

    @property
    def abi(self) -> str:
        """The ABI tag in the names of wheels, such as cp314t."""
        return f"cp{self.version.replace('.', '')}{'t' if self.is_free_threaded else ''}"


def gather(remote: RemotePython, directory: Path, wheelhouse: Path | None) -> list[Path]:
    """Collects the wheels of all dependencies for a remote Python below `directory`, and returns their paths.

    Wheels are packed from this environment where they suit the remote Python. The others come from the wheelhouse, or
    from this machine's package index. Errors: CannotPack.
    """
    here, chosen = directory / "here", directory / "chosen"
    here.mkdir()
    packed = wheels.pack_dependencies(here)
    own_kind = sys.implementation.cache_tag + sys.abiflags, sysconfig.get_platform(), platform.libc_ver()[1]
    of_conda = [wheel for wheel in packed if _needs_conda(wheel)]
    if remote.kind == own_kind and wheelhouse is None and not of_conda:
        return packed
    for wheel in packed:
        is_given = wheelhouse is not None and _project(wheel) in map(_project, wheelhouse.glob("*.whl"))
        is_for_this_system_only = "-linux_" in wheel.name and remote.kind != own_kind
        if is_given or is_for_this_system_only or wheel in of_conda:
            wheel.unlink()
    options = ["--quiet", "--disable-pip-version-check", "--no-input", "--retries", "1", "--only-binary=:all:"]
    options += ["--find-links", str(here), "--dest", str(chosen)]
    options += ["--implementation", "cp", "--python-version", remote.version, "--abi", remote.abi]
    options += [f"--platform={name}" for name in _platforms(remote)]
    options += ["--no-index", "--find-links", str(wheelhouse)] if wheelhouse else []

    def download(pip: Path, requirements: Iterable[str]) -> list[Path]:
        """Has `pip download` select the wheels for the remote Python, and returns all wheels chosen so far."""
        argv = [sys.executable, str(pip / "pip"), "download", *options, *sorted(requirements)]
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
        if done.returncode:
            raise wheels.CannotPack(_no_wheels(remote, wheelhouse, done.stderr or done.stdout))
        return list(chosen.glob("*.whl"))

    pip = wheels.pack_pip(here)
    if remote.is_free_threaded:
        (pip,) = download(pip, [_FREE_THREADED_PIP])
    wanted: set[str] = set()
    more = {str(wheels.pack_own(here)), "pip"}  # Our own pip may be too old for the remote Python.
    # pip misses the dependencies that only the remote Python's version needs, so repeat until none is new.
    while more:
        wanted |= more
        found = download(pip, wanted)
        more = set(needed_by_python(found, remote.version)) - wanted
    return found


def _needs_conda(wheel: Path) -> bool:
    """Returns whether a wheel that was packed here may link to libraries of conda, which other machines lack."""
    if wheel.name.endswith("-any.whl"):
        return False
    installer = importlib.metadata.distribution(_project(wheel)).read_text("INSTALLER") or ""
    is_compiled_in_conda = "-linux_" in wheel.name and Path(sys.base_prefix, "conda-meta").is_dir()
    return installer.strip() == "conda" or is_compiled_in_conda


def needed_by_python(found: Iterable[Path], version: str) -> Iterator[str]:
    """Yields the requirements that these wheels have on Python `version`, but not on the running Python.

    `pip download` misses them, because it evaluates environment markers for the interpreter that runs it.
    """
    for wheel in found:
        with zipfile.ZipFile(wheel) as archive:
            name = next(name for name in archive.namelist() if re.fullmatch(r"[^/]+\.dist-info/METADATA", name))
            text = archive.read(name).decode("utf-8", "replace")
        for requirement, marker in re.findall(r"^Requires-Dist: ([^;\n]+);(.*)$", text, re.MULTILINE):
            there, here = (_holds(marker, minor) for minor in (int(version[2:]), sys.version_info.minor))
            if there and not here and "extra" not in marker:
                yield requirement.strip()


def _holds(marker: str, minor: int) -> bool:
    """Returns whether all conditions on the Python version in an environment marker hold for Python 3.`minor`."""
    return all(_COMPARE[sign](minor, int(limit)) for sign, limit in _PYTHON_MARKER.findall(marker))


def _project(wheel: Path) -> str:
    """Returns the name of a wheel's project, in lower case."""
    return wheel.name.partition("-")[0].lower()


def _platforms(remote: RemotePython) -> list[str]:
    """Returns the platform tags of the wheels that the remote machine can load, newest first."""
    systems = ["musllinux_1_2", "musllinux_1_1"]
    if remote.glibc:
        systems = [f"manylinux_2_{minor}" for minor in range(int(remote.glibc[2:]), 4, -1)] + ["manylinux2014"]
    return [f"{system}_{remote.platform.removeprefix('linux-')}" for system in (*systems, "linux")]


def _no_wheels(remote: RemotePython, wheelhouse: Path | None, said: str) -> str:
    """Returns the message for a failed `pip download`. `said` is pip's output."""
    why = (said.strip().splitlines() or ["pip failed"])[-1].removeprefix("ERROR: ")
    return (
        f"{wheelhouse or 'this machine'} lacks wheels for Python {remote.version}{remote.abi_flags} on "
        f"{remote.platform} ({why}): where that Python reaches an index, run `pip wheel -w DIR . pip` in Depalma's "
        "directory, and give --wheelhouse DIR"
    )
