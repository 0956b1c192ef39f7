"""What a job brings of its user's project: a project snapshot, and a locked environment. [pure]

The two are separate, so that editing code never builds anything. Both are made once, at submission
(`client/project/`); hosts only install what they are given.

Some files of a project act through its installed packages, and not through its snapshot.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from msgspec import Struct

#: The directory in a project snapshot for what the project's own packages need: `bin`, `metadata`, and `source` from
#: elsewhere.
OWN_PACKAGES = ".depalma-packages"
#: In a project snapshot, a JSON list of the files that builds have added to it.
PRODUCTS_LIST = f"{OWN_PACKAGES}/products.json"
#: The lock in the fetched code of a job. It comes before every other source of packages.
FETCHED_LOCK = "pylock.depalma.toml"
#: Where fetched code has the package files that no server has.
FETCHED_FILES = f"{OWN_PACKAGES}/files"
#: In fetched code, the directory in which tasks start if the code is submitted from outside.
FETCHED_START = f"{OWN_PACKAGES}/start"
#: In the code of a written graph, a JSON list of the names that its job has had. No ignore rule drops these.
FETCHED_NAMES = f"{OWN_PACKAGES}/names.json"

#: A compiler may read such files from anywhere in the project or the repository, as with `-I../include`.
COMPILED_SUFFIXES = (
    ".h", ".hh", ".hpp", ".hxx", ".h.in", ".inc", ".inl", ".ipp", ".tpp", ".c", ".cc", ".cpp", ".cxx", ".cu", ".cuh",
    ".pxd", ".pxi", ".pyx", ".f", ".F", ".f90", ".F90", ".rs", "CMakeLists.txt", ".cmake", "Cargo.toml", "Cargo.lock",
)  # fmt: skip
_DEPENDENCY_FILE = re.compile(
    r"(^|/)((requirements|constraints)[^/]*\.(txt|in)|requirements/[^/]*\.txt|(pyproject|pylock|pixi)\.toml"
    r"|setup\.(py|cfg)|(uv|poetry|pdm|pixi|Pipfile)\.lock|Pipfile|(environment|conda-lock)\.ya?ml)$"
)
_INLINE_METADATA = re.compile(rb"(?m)^# /// script\r?\n(?:#(?! ///).*\n)*")


class CondaPackage(Struct, frozen=True, array_like=True):
    """One file of a solved conda environment."""

    url: str  #: without credentials
    sha256: str


class BuildSettings(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """How the wheel of a package is built from its source."""

    isolated: bool = True  #: False = the build runs in the environment, after the other packages were installed
    requires: tuple[str, ...] = ()  #: requirements of the build that the package does not declare
    requires_locked: tuple[str, ...] = ()  #: more of them, which must have the version that the environment has
    variables: dict[str, str] = {}
    config_settings: tuple[str, ...] = ()  #: `KEY=VALUE` for the build backend
    subdirectory: str = ""  #: where in its archive the package is

    @property
    def needs_environment(self) -> bool:
        """Whether the wheel is built against other packages of the environment, so that only a host can build it."""
        return not self.isolated or bool(self.requires_locked)


class Environment(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """Everything that decides what a host installs. Equal environments have equal bytes, and so one digest.

    It never holds credentials, or paths of the machine that submitted it.
    """

    #: A request as `uv python find` takes it, such as `3.12` or `3.12.1`. Conda packages bring their own.
    python: str = ""
    #: The text of a `pylock.toml` (PEP 751) for all platforms; empty if no Python packages are needed. A file has a
    #: `url`, or a `path` that is its name in `Project.wheels`. There are no entries for directories or repositories.
    pylock: str = ""
    #: The conda packages for each platform, such as `linux-64`, in the order of installing. They come before `pylock`.
    conda: dict[str, tuple[CondaPackage, ...]] = {}
    #: By the name of a package in `pylock`. The other packages are built with the default settings.
    builds: dict[str, BuildSettings] = {}
    #: What the manifest of conda or pixi sets when the environment is activated.
    variables: dict[str, str] = {}


class FetchedSettings(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The table `[tool.depalma]` of FETCHED_LOCK: what a job had that a `pylock.toml` cannot say."""

    job: int
    python: str = ""
    conda: dict[str, tuple[CondaPackage, ...]] = {}
    builds: dict[str, BuildSettings] = {}
    variables: dict[str, str] = {}
    import_paths: tuple[str, ...] = ()
    script: str = ""  #: the path of the job's script, whose inline metadata the lock replaces
    #: The SHA-256 of the files from which the packages were made, by path. Of the script, only its metadata counts.
    made_from: dict[str, str] = {}


def decides_packages(path: str, built: Collection[str]) -> bool:
    """Returns whether editing this file of a project may change its installed packages.

    That holds for locks and lists of requirements, and for the sources of the packages in `built`, which has the import
    names of the packages that were sent as files.
    """
    if _DEPENDENCY_FILE.search(path):
        return True
    if not built or path.startswith(f"{OWN_PACKAGES}/"):
        return False
    # A package below the top, as in `src/NAME`, is imported from its wheel, with its Python modules.
    return path.endswith(COMPILED_SUFFIXES) or any(f"/{name}/" in path for name in built)


def inline_metadata(script: bytes) -> bytes:
    """Returns the `# /// script` block (PEP 723) in which a script lists its packages; empty if it has none."""
    match = _INLINE_METADATA.search(script)
    return match[0] if match else b""
