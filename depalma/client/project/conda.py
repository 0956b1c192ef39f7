"""Has micromamba solve an `environment.yml`, once for each platform of the cluster."""

from __future__ import annotations

import json
import os
import re
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from packaging.utils import canonicalize_name

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.credentials import public_url
from depalma.client.project.request import ProjectError
from depalma.common.files import yaml_files
from depalma.common.files.package_files import PackageProblem, run_tool
from depalma.model.software.environments import Platform
from depalma.model.software.projects import CondaPackage

#: Well-known packages that PyPI has under another name.
_PYPI_NAMES = {"pytorch": "torch", "matplotlib-base": "matplotlib", "pytables": "tables", "msgpack-python": "msgpack"}
#: The sections that are used, and those that only say where the environment is at home.
_SECTIONS = frozenset({"channels", "dependencies", "variables", "name", "prefix"})


class CondaSolution(NamedTuple):
    """A solved `environment.yml`."""

    packages: dict[str, tuple[CondaPackage, ...]]  #: by platform
    python: str  #: empty if it has no Python
    provided: dict[str, str]  #: the version of each Python package in it
    pip: list[str]  #: the lines of its section `pip`, which are still to be resolved
    variables: dict[str, str]


def micromamba_program() -> str:
    """Returns the path of micromamba. Errors: ProjectError."""
    # The installer of micromamba defines a shell function instead of extending PATH, and sets MAMBA_EXE.
    found = shutil.which("micromamba") or shutil.which(os.environ.get("MAMBA_EXE") or "micromamba")
    if found is None:
        raise ProjectError("conda packages need the program micromamba on this machine, and it is not on PATH")
    return found


def solve(file: Path, python: str, platforms: Sequence[Platform], watched: WatchedFiles) -> CondaSolution:
    """Solves the file; `python` replaces the version that it names. Errors: ConfigError, PackageProblem."""
    document = yaml_files.parse(watched.text(file), Any, where=str(file))
    if not isinstance(document, dict) or not isinstance(document.get("dependencies"), list):
        raise ProjectError(f"{file} needs a list of packages under 'dependencies:'")
    if unknown := sorted(map(str, document.keys() - _SECTIONS)):
        raise ProjectError(f"{file} has the section '{unknown[0]}', which a job would lack. Remove it")
    variables = document.get("variables") or {}
    if not isinstance(variables, dict):
        raise ProjectError(f"{file}: 'variables' must have lines like 'NAME: value', but has {variables!r}")
    channels = _texts(document.get("channels") or _configured_channels(), file, "channels")
    specs, pip = [], []
    for entry in document["dependencies"]:
        if isinstance(entry, dict) and set(entry) == {"pip"}:
            pip += _texts(entry["pip"] or [], file, "pip")
            specs.append("python")
        elif entry is not None:
            specs += _texts([entry], file, "dependencies")
    if python:
        specs = [spec for spec in specs if not re.match(r"python(?![\w.-])", spec)] + [f"python={python}"]

    packages: dict[str, tuple[CondaPackage, ...]] = {}
    provided: dict[str, str] = {}
    # Packages for the oldest glibc of an architecture run on all hosts of that architecture.
    for platform in sorted(platforms, key=lambda one: (len(one.libc), one.libc)):
        if platform.conda_name in packages or not platform.libc.startswith("glibc"):
            continue
        records = _solve_for(platform, channels, specs)
        packages[platform.conda_name] = tuple(
            CondaPackage(_unmasked(one["url"], channels), one.get("sha256") or "") for one in records
        )
        for record in records:
            if record["name"] == "python":
                python = ".".join(record["version"].split(".")[:2])
                specs.append(f"python={python}")  # The other platforms must get the same version.
        provided |= python_packages(records)
    if not packages:
        raise ProjectError(f"{file} cannot be used: conda's packages need glibc, and no host has that")
    return CondaSolution(packages, python, provided, pip, {str(name): str(value) for name, value in variables.items()})


def _configured_channels() -> list[str]:
    """Returns the channels of `.condarc`, which may be private. Errors: ProjectError, PackageProblem."""
    settings = json.loads(run_tool(micromamba_program(), "config", "list", "channels", "--json")) or {}
    return settings.get("channels") or ["conda-forge"]


def python_packages(records: Sequence[dict[str, Any]]) -> dict[str, str]:
    """Returns the versions of those conda packages that are Python packages, by their names on PyPI."""
    return {
        canonicalize_name(_PYPI_NAMES.get(record["name"], record["name"])): record["version"]
        for record in records
        if any(need.split()[0] == "python" for need in record["depends"])
    }


def _unmasked(url: str, channels: list[str]) -> str:
    """Returns a package's URL with the credentials of its channel. micromamba prints stars in their place, but a
    download needs the real ones.
    """
    subdirectory, name = url.split("/")[-2:]
    candidates = (f"{channel.rstrip('/')}/{subdirectory}/{name}" for channel in channels)
    return next((one for one in candidates if public_url(one) == public_url(url)), public_url(url))


def _texts(given: object, file: Path, key: str) -> list[str]:
    """Returns a list of texts from `environment.yml`, with environment variables expanded. Errors: ProjectError."""
    if not isinstance(given, list) or not all(isinstance(one, str) for one in given):
        raise ProjectError(f"{file}: '{key}' must be a list of names, but has {given!r}")
    return [os.path.expandvars(one) for one in given]


def _solve_for(platform: Platform, channels: list[str], specs: list[str]) -> list[dict[str, Any]]:
    """Returns the records of the packages that micromamba would install on a platform, from a dry run."""
    variables = {"CONDA_OVERRIDE_GLIBC": platform.libc.split()[1]}
    with tempfile.TemporaryDirectory() as temporary:
        # A channel may have a token, which other users could read on a command line. JSON is valid YAML.
        file = Path(temporary, "environment.yml")
        file.write_text(json.dumps({"channels": [*channels, "nodefaults"], "dependencies": specs}))
        words = [micromamba_program(), "create", "--dry-run", "--yes", "--platform", platform.conda_name]
        words += ["--prefix", f"{temporary}/unused", "--file", str(file)]
        try:
            answer = json.loads(run_tool(*words, "--json", variables=variables))
        except PackageProblem:
            run_tool(*words, variables=variables)  # micromamba explains a failure only without --json.
            raise
    records: list[dict[str, Any]] = answer.get("actions", {}).get("LINK", [])
    return records
