"""What a job brings of its user's project: a project snapshot, and a locked environment. [pure]

The two are separate, so that editing code never builds anything. Both are made once, at submission
(`client/project/`); hosts only install what they are given.
"""

from __future__ import annotations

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
