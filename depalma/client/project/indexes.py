"""Finds the package indexes that a project and this machine name. It needs no library that a task's Python lacks.

uv reads neither pip's settings nor those of Poetry, PDM, Pipenv and pixi. Left alone, it would take a stranger's
package from PyPI in place of a private one of the same name.
"""

from __future__ import annotations

import configparser
import os
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.credentials import with_login
from depalma.client.project.managers.sources import pdm_sources, poetry_login
from depalma.client.project.request import ProjectError, table_at
from depalma.common.files.public_indexes import is_public, is_pypi, pypi_url

#: Stands for PyPI where a tool searches that without naming its URL.
_PYPI = ""
#: A line of requirements that names a file or a place of packages. In `environment.yml` it is an item of a list.
_OPTION = (
    r"""(?m)^[ \t]*(?:- +["']?)?(-[rcif]|--(?:requirement|constraint|(?:extra-)?index-url|find-links|no-index"""
    r"""|trusted-host))[ \t=]*(.*?)(?:\s+#.*|[ \t]*)$"""
)


class SeveralIndexes(ProjectError):
    """Another tool has several indexes, and its own rules for choosing among them."""


class Indexes(NamedTuple):
    """Where packages are looked for, as URLs with their logins."""

    extra: tuple[str, ...] = ()  #: searched first, in this order
    main: str = ""  #: in place of PyPI
    links: tuple[str, ...] = ()  #: pages or directories that list files
    no_index: bool = False  #: only `links` count
    trusted: tuple[str, ...] = ()  #: the servers whose certificates are not checked

    @property
    def own(self) -> list[str]:
        """The indexes apart from PyPI, in the order of searching."""
        return [url for url in (*self.extra, self.main) if url and not is_pypi(url)]

    @property
    def replaces_pypi(self) -> bool:
        return bool(self.main or self.no_index)

    def before(self, other: Indexes) -> Indexes:
        """Returns the indexes of both. These come first, and their main index wins."""
        extra, links = (*self.extra, *other.extra), (*self.links, *other.links)
        trusted = (*self.trusted, *other.trusted)
        return Indexes(extra, self.main or other.main, links, self.no_index or other.no_index, trusted)

    def as_lines(self) -> list[str]:
        """Returns the lines of a requirements file that say the same."""
        lines = [*(f"--extra-index-url {url}" for url in self.extra), *(f"--find-links {url}" for url in self.links)]
        lines += [f"--trusted-host {host}" for host in self.trusted]
        return lines + ([f"--index-url {self.main}"] if self.main else []) + ["--no-index"] * self.no_index


def trusted_hosts(setting: str) -> tuple[str, ...]:
    """Returns the servers in pip's `trusted-host`. A URL or `*` names none for pip, but would do so for uv."""
    return tuple(host for host in setting.split() if re.fullmatch(r"[\w.-]+(:[0-9]+)?", host))


def _as_url(location: str, directory: Path) -> str:
    return location if "://" in location else (directory / os.path.expanduser(location)).resolve().as_uri()


# ---------------------------------------------------------------- the project's


def of_requirements(text: str, directory: Path, watched: WatchedFiles, including: tuple[Path, ...] = ()) -> Indexes:
    """Returns the indexes of a requirements file, and of the files that it includes. Errors: ConfigError."""
    found = Indexes()
    for option, given in re.findall(_OPTION, re.sub(r"\\\r?\n", "", text).replace("\xa0", " ")):
        value = os.path.expandvars(given).strip("\"'\r")
        if option in ("-r", "-c", "--requirement", "--constraint"):
            file = (directory / value).resolve()
            if "://" not in value and file not in including:
                found = found.before(of_requirements(watched.text(file), file.parent, watched, (*including, file)))
        elif option == "--no-index":
            found = found._replace(no_index=True)
        elif option == "--trusted-host":
            found = found.before(Indexes(trusted=trusted_hosts(value)))
        elif option in ("-i", "--index-url"):
            found = found._replace(main=_as_url(value, directory))
        elif option == "--extra-index-url":
            found = found.before(Indexes(extra=(_as_url(value, directory),)))
        else:
            found = found.before(Indexes(links=(_as_url(value, directory),)))
    return found


def of_project(directory: Path, watched: WatchedFiles, source: str = "") -> Indexes:
    """Returns the indexes that a project names outside of uv's settings. `source` is the file of its packages.

    Errors: ConfigError, SeveralIndexes.
    """
    found = Indexes()
    lists = [directory / name for name in ("requirements.txt", "environment.yml", "environment.yaml")]
    for file in [Path(source)] if source.endswith((".txt", ".in", ".yml", ".yaml")) else lists:
        found = found.before(of_requirements(watched.text(file), file.parent, watched))
    for tool, urls, links in _of_other_tools(directory, watched):
        own = [url for url in dict.fromkeys(urls) if url != _PYPI and not is_public(url)]
        if len(own) > 1:
            raise SeveralIndexes(
                f"only {tool} can tell which of the project's {len(own)} indexes an added package is to come from. "
                "Add the package to the project, or name its address, as in 'NAME @ URL'"
            )
        has_pypi = _PYPI in urls or any(map(is_pypi, urls))
        named = Indexes(extra=tuple(own)) if has_pypi else Indexes(main="".join(own))
        found = found.before(named._replace(links=tuple(links)))
    return found


def _of_other_tools(directory: Path, watched: WatchedFiles) -> Iterator[tuple[str, list[str], list[str]]]:
    """Yields each tool with its indexes, among which is PyPI if the tool searches that, and its pages of links."""
    file = directory / "pyproject.toml"
    # A file without their tables is not parsed, so that a mistake in an unrelated one stops no job.
    pyproject = watched.toml(file) if re.search("poetry|pdm|pixi", watched.text(file)) else {}

    sources = _tables(table_at(pyproject, "tool", "poetry").get("source"))
    urls = [with_login(one.get("url", _PYPI), *poetry_login(one.get("name", ""), watched)) for one in sources]
    has_primary = any(one.get("priority", "primary") in ("primary", "default") for one in sources)
    yield "Poetry", urls if has_primary else [*urls, _PYPI], []

    is_of_pdm = table_at(pyproject, "tool", "pdm") or watched.watch(directory / "pdm.lock")
    sources = pdm_sources(directory, watched) if is_of_pdm else []
    links = [one["url"] for one in sources if one.get("type") == "find_links"]
    yield "PDM", [one["url"] for one in sources if one["url"] not in links], links

    sources = _tables(watched.toml(directory / "Pipfile").get("source"))
    yield "Pipenv", [os.path.expandvars(one.get("url", _PYPI)) for one in sources], []

    manifest = watched.toml(directory / "pixi.toml") or table_at(pyproject, "tool", "pixi")
    parts = [manifest, table_at(manifest, "workspace"), *table_at(manifest, "feature").values()]
    options = [table_at(part, "pypi-options") for part in parts]
    urls = [one["index-url"] for one in options if "index-url" in one] or [_PYPI]
    urls += [url for one in options for url in one.get("extra-index-urls", ())]
    packages = _tables([one for part in parts for one in table_at(part, "pypi-dependencies").values()])
    urls += [one["index"] for one in packages if "index" in one]
    places = [place for one in options for link in _tables(one.get("find-links")) for place in link.values()]
    yield "pixi", urls, [_as_url(place, directory) for place in places]

    yield "pylock.toml", [_PYPI, *re.findall(r'(?m)^index = "(.*)"', watched.text(directory / "pylock.toml"))], []


def _tables(value: object) -> list[dict[str, Any]]:
    return [one for one in value if isinstance(one, dict)] if isinstance(value, list) else []


# ---------------------------------------------------------------- uv's and pip's


def of_uv(settings: dict[str, Any]) -> Indexes:
    """Returns the indexes in settings of uv. An explicit one is left out: it serves only packages that name it."""
    found = Indexes()
    for table in (table_at(settings, "pip"), settings):
        listed = [one for one in _tables(table.get("index")) if one.get("default") or not one.get("explicit")]
        flat = [one["url"] for one in listed if one.get("format") == "flat"]
        mains = [*(one["url"] for one in listed if one.get("default")), table.get("index-url", "")]
        extra = [one["url"] for one in listed if one["url"] not in (*flat, *mains)] + table.get("extra-index-url", [])
        links = [*flat, *table.get("find-links", ())]
        found = found.before(_from_texts(extra, mains[0], links, bool(table.get("no-index"))))
    return found


def statuses_for_missing(settings: dict[str, Any]) -> dict[str, list[int]]:
    """Returns by URL the statuses with which an index says that it lacks a name, if settings of uv list any."""
    listed = [one for one in _tables(settings.get("index")) if "url" in one and "ignore-error-codes" in one]
    return {one["url"].rstrip("/"): one["ignore-error-codes"] for one in listed}


def of_uv_variables() -> Indexes:
    """Returns the indexes in uv's variables, which win over its files."""

    def urls(*names: str) -> list[str]:
        return [re.sub(r"^[\w.-]+=", "", one) for name in names for one in os.environ.get(name, "").split()]

    mains, links = urls("UV_DEFAULT_INDEX", "UV_INDEX_URL"), os.environ.get("UV_FIND_LINKS", "").split(",")
    return _from_texts(urls("UV_INDEX", "UV_EXTRA_INDEX_URL"), mains[0] if mains else "", links, no_index=False)


def of_pip(watched: WatchedFiles) -> Indexes:
    """Returns pip's indexes, without the extra ones that everybody knows. Errors: ConfigError.

    If PyPI is an extra index beside another main one, both are returned as extra ones, PyPI last.
    """
    given, main = pip_setting("extra-index-url", watched).split(), pip_setting("index-url", watched)
    extra = [url for url in given if not is_public(url)]
    if main and any(map(is_pypi, given)):
        extra, main = [*extra, main, pypi_url()], ""
    # pip passes over a directory that is gone, while uv would fail.
    links = pip_setting("find-links", watched).split()
    links = [one for one in links if "://" in one or os.path.exists(os.path.expanduser(one))]
    no_index = pip_setting("no-index", watched).lower() in ("1", "on", "t", "true", "y", "yes")
    return _from_texts(extra, main, links, no_index)


def pip_setting(name: str, watched: WatchedFiles) -> str:
    """Returns a setting such as `index-url` from pip's variable or files; empty if unset. Errors: ConfigError."""
    if value := os.environ.get(f"PIP_{name.upper().replace('-', '_')}"):
        return value
    settings = configparser.RawConfigParser()
    for file in _files_of_pip():
        try:
            settings.read_string(watched.text(file))
        except configparser.Error:  # Its message quotes the line, which may have a password.
            raise ProjectError(f"{file} is not a valid configuration of pip; `pip config list` says why") from None
    for section in ("install", "global"):
        for key in (name, name.replace("-", "_")):
            if settings.has_option(section, key):
                return settings.get(section, key).strip()
    return ""


def _from_texts(extra: Iterable[str], main: str, links: Iterable[str], no_index: bool) -> Indexes:
    extra, links = (tuple(_as_url(one, Path()) for one in each if one) for each in (extra, links))
    return Indexes(extra, main and _as_url(main, Path()), links, no_index)


def _files_of_pip() -> list[Path]:
    """Returns pip's files. Later ones override earlier ones."""
    named = os.environ.get("PIP_CONFIG_FILE", "")
    if named == os.devnull:
        return []
    of_system = [Path("/etc/xdg/pip/pip.conf"), Path("/etc/pip.conf")]
    of_environment = Path(os.environ.get("VIRTUAL_ENV") or os.environ.get("CONDA_PREFIX") or sys.prefix, "pip.conf")
    if os.path.isfile(named):
        return [*of_system, of_environment, Path(named)]
    home = Path(os.path.expanduser("~"))
    configuration = Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config")
    return [*of_system, home / ".pip/pip.conf", configuration / "pip/pip.conf", of_environment]


def added_by_pip(of_project: Indexes, of_machine: Indexes, watched: WatchedFiles) -> Indexes:
    """Returns those of pip's indexes that count beside the project's, and beside those that this machine gives uv.

    As in pip, a project that replaces PyPI also replaces the extra indexes. Errors: ConfigError.
    """
    if of_project.replaces_pypi:
        return Indexes()
    found = of_pip(watched)
    return found._replace(main="", no_index=False) if of_machine.replaces_pypi else found
