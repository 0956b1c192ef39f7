"""Runs uv on this machine with all the indexes that count, and with the user's settings as far as they suit hosts.

A `pylock.toml` carries none of these settings, so those that concern the hosts are sent beside it.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import tomli_w
from packaging.utils import canonicalize_name

from depalma.client.project import indexes
from depalma.client.project.cache import WatchedFiles
from depalma.client.project.index_pages import IndexPages
from depalma.client.project.indexes import Indexes
from depalma.client.project.request import ProjectError, table_at
from depalma.client.project.trust import trust_of, variables_for_uv
from depalma.client.project.uv_files import machine_settings, merged, read_settings
from depalma.common.files.package_files import is_needed, run_tool, uv_program
from depalma.common.files.public_indexes import is_public, is_pypi, is_pytorch_index, pypi_url
from depalma.model.software.projects import BuildSettings

#: A project pins the uv of its developers. Ours changes no lock, and refuses one whose format it does not know.
_PIN = "required-version"
#: uv takes these only from a `pyproject.toml`, and refuses a `uv.toml` that has them.
_ONLY_OF_PROJECTS = (
    "build-backend", "conflicts", "default-groups", "dependency-groups", "dev-dependencies", "environments", "managed",
    "minimum-libc-version", "package", "required-environments", "sources", "workspace",
)  # fmt: skip


class UvSetup:
    """What one call of uv is to use. `settings` are the project's for uv, and `named` its other indexes.

    Errors of all methods: ConfigError.
    """

    def __init__(self, settings: dict[str, Any], watched: WatchedFiles, named: Indexes | None = None) -> None:
        self._settings, self._watched = settings, watched
        named = named or Indexes()
        self._trust = trust_of(settings, named, watched)
        self._named = _with_mirror_last(named, settings, watched)
        self._machine = machine_settings(watched)
        of_project = self._named.before(indexes.of_uv(settings))
        of_machine = indexes.of_uv_variables().before(indexes.of_uv(self._machine))
        of_pip = indexes.added_by_pip(of_project, of_machine, watched)._replace(trusted=named.trusted)
        self._of_pip = _with_mirror_last(of_pip, settings, watched)
        self._all = of_machine.before(of_project).before(self._of_pip)
        #: Whether pip's extra indexes are searched. They often hold only old copies, which would hide newer releases.
        self.uses_extras_of_pip = any(map(is_pypi, self._of_pip.extra))

    @property
    def has_extras_of_pip(self) -> bool:
        return bool(self._of_pip.extra)

    def look_for(self, packages: Iterable[str]) -> bool:
        """Sets and returns `uses_extras_of_pip`, if such an index has a package of its own under one of these names."""
        if self.has_extras_of_pip and not self.uses_extras_of_pip:
            pages = IndexPages(self._settings, self._named, self._watched)
            self.uses_extras_of_pip = pages.has_own(self._of_pip.extra, packages, self._all.main or pypi_url())
        return self.uses_extras_of_pip

    def is_on_main_index(self, package: str, file: str, sha256: str) -> bool:
        """Returns whether the main index has this very file."""
        pages = IndexPages(self._settings, self._named, self._watched)
        return pages.has_file(self._all.main or pypi_url(), package, file, sha256)

    @property
    def asks_this_machines_gpu(self) -> bool:
        """Whether uv would choose the build of PyTorch by the driver that this machine has."""
        settings = merged(self._settings, self._machine)
        of_files = table_at(settings, "pip").get("torch-backend") or settings.get("torch-backend")
        is_told = os.environ.get("UV_CUDA_DRIVER_VERSION") or os.environ.get("UV_AMD_GPU_ARCHITECTURE")
        return (os.environ.get("UV_TORCH_BACKEND") or of_files) == "auto" and not is_told

    def table(self) -> dict[str, Any]:
        """Returns the project's settings with the indexes that uv would not find, or would search too late."""
        named, of_pip = self._named, self._of_pip
        extra = [url for url in of_pip.extra if self.uses_extras_of_pip and not is_pypi(url)]
        if of_pip.main and any(map(is_pypi, named.extra)):
            extra.append(of_pip.main)  # PyPI would come before it.
        # These entries come before the machine's for the same URLs, and so have to repeat what those ignore.
        ignored = indexes.statuses_for_missing(self._machine)
        own = [{"url": url, "ignore-error-codes": ignored.get(url.rstrip("/"))} for url in named.own]
        added = {
            "index": [{key: value for key, value in one.items() if value} for one in own],
            "extra-index-url": extra,
            "index-url": of_pip.main,
            "find-links": list(of_pip.links),
            "no-index": of_pip.no_index,
        }
        # PyTorch's indexes have old copies of common packages, so all indexes are compared, as pip does. With a private
        # index, that would let anybody replace its packages by publishing their names on PyPI.
        searched = [url for url in self._all.extra if url in extra or url not in of_pip.extra]
        if named.extra and all(map(is_pytorch_index, searched)):
            added["index-strategy"] = "unsafe-best-match"
        return merged(self._settings, {key: value for key, value in added.items() if value})

    def variables(self) -> dict[str, str]:
        """Returns the variables for uv. Without them, a mirror of this machine would win over a project's index."""
        main = self._named.main
        return {"UV_DEFAULT_INDEX": main} if main and not is_pypi(main) else {}

    def in_project(self, directory: Path, python: str) -> dict[str, str | None]:
        """Makes a directory a project from which `uv pip compile` takes its settings. Returns its variables."""
        table = self.table()
        variables: dict[str, str | None] = {"UV_NO_CONFIG": None, **self.variables()}
        variables |= variables_for_uv(self._trust, directory)
        if os.environ.get("UV_CONFIG_FILE") or self._for_hosts(self._machine) != self._machine:
            table = merged(table, self._machine)  # uv gets the machine's settings only by this copy.
            variables |= {"UV_CONFIG_FILE": None, "UV_NO_SYSTEM_CONFIG": "1", "XDG_CONFIG_HOME": str(directory)}
        if self.asks_this_machines_gpu:
            variables["UV_TORCH_BACKEND"] = None
        (directory / "pyproject.toml").write_text(_settings_for_hosts(self._for_hosts(table), python), encoding="utf-8")
        return variables

    def _for_hosts(self, settings: dict[str, Any]) -> dict[str, Any]:
        """Returns settings without those that concern only this machine, or only the output of `uv pip compile`."""
        unused = {_PIN, "no-emit-package", *(["torch-backend"] if self.asks_this_machines_gpu else [])}
        return {
            key: self._for_hosts(value) if key == "pip" else value
            for key, value in settings.items()
            if key not in unused
        }

    @contextmanager
    def in_file(self, *, for_lock: bool = False) -> Iterator[dict[str, str]]:
        """Yields the variables for a call of uv that would read the project's settings itself.

        With `for_lock` no index is added, since uv would then take the lock for stale.
        """
        table = self._settings if for_lock else self.table()
        with tempfile.TemporaryDirectory() as temporary:  # It is private, as the settings may have logins.
            variables = variables_for_uv(self._trust, Path(temporary))
            if table != self._settings or _PIN in {*table, *self._machine}:
                file = Path(temporary, "uv.toml")
                table = merged(table, self._machine)
                file.write_text(
                    tomli_w.dumps({key: table[key] for key in table.keys() - {_PIN, *_ONLY_OF_PROJECTS}}), "utf-8"
                )
                variables["UV_CONFIG_FILE"] = str(file)
            yield variables


def _with_mirror_last(named: Indexes, settings: dict[str, Any], watched: WatchedFiles) -> Indexes:
    """Swaps a private main index with an extra one that mirrors PyPI, which would be searched first.

    For pip their order means nothing, so people write either. Every mirror has pip itself. Errors: ConfigError.
    """

    def is_mirror(url: str) -> bool:
        try:
            return bool(IndexPages(settings, named, watched).files(url, "pip"))
        except ProjectError:  # Some indexes refuse what they lack. If one cannot be read at all, uv says so.
            return False

    if not (named.main and named.extra) or is_public(named.main):
        return named
    mirror = next((url for url in named.extra if not is_public(url) and is_mirror(url)), None)
    if mirror is None or is_mirror(named.main):
        return named
    return named._replace(extra=(*(url for url in named.extra if url != mirror), named.main), main=mirror)


def run_uv(directory: Path, watched: WatchedFiles, *words: str | Path, needs: Iterable[str] = ()) -> str:
    """Runs uv with the settings of a directory, and returns its output. `needs` are the packages that it will ask for.

    Errors: ConfigError, PackageProblem.
    """
    setup = UvSetup(read_settings(directory, WatchedFiles()), watched)  # The directory may be a temporary copy.
    setup.look_for(needs)
    with setup.in_file() as variables:
        return run_tool(uv_program(), "--directory", directory, *words, variables=variables)


def _settings_for_hosts(settings: dict[str, Any], python: str) -> str:
    """Returns a table `[tool.uv]` with which uv resolves only for Linux and one minor version of Python.

    Otherwise uv also solves for all later versions, which old pins seldom allow.
    """
    minor = ".".join(python.rstrip("t").split(".")[:2])
    marker = f"sys_platform == 'linux' and python_version == '{minor}'"
    own = settings.get("environments", [])
    fitting = [one for one in ([own] if isinstance(own, str) else own) if is_needed(one, python)]
    table = {key: value for key, value in settings.items() if key not in ("workspace", "sources", "dev-dependencies")}
    table["environments"] = [f"({one}) and {marker}" for one in fitting] or [marker]
    return tomli_w.dumps({"tool": {"uv": table}})


def build_settings(settings: dict[str, Any], package: str) -> BuildSettings:
    """Returns how `uv sync` would build a package."""

    def of_package(key: str) -> Any:
        return {str(canonicalize_name(name)): value for name, value in table_at(settings, key).items()}.get(package, {})

    not_isolated = {str(canonicalize_name(name)) for name in settings.get("no-build-isolation-package", ())}
    extra = [{"requirement": one} if isinstance(one, str) else one for one in of_package("extra-build-dependencies")]
    for_backend = table_at(settings, "config-settings") | of_package("config-settings-package")
    return BuildSettings(
        isolated=not settings.get("no-build-isolation") and package not in not_isolated,
        requires=tuple(one["requirement"] for one in extra if not one.get("match-runtime")),
        requires_locked=tuple(one["requirement"] for one in extra if one.get("match-runtime")),
        variables=of_package("extra-build-variables"),
        config_settings=tuple(
            f"{key}={value}"
            for key, values in for_backend.items()
            for value in (values if isinstance(values, list) else [values])
        ),
    )
