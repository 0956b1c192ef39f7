"""Has pixi read a `pixi.lock`, which has conda packages and Python packages for each platform."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qs, urlsplit

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.lock import Package, lock_text, path_of, read_lock
from depalma.client.project.managers.tool import ask, unusable
from depalma.client.project.request import table_at
from depalma.files import yaml_files
from depalma.model.environments import Platform
from depalma.model.projects import CondaPackage

#: An entry of `pixi list --json`.
_Record = dict[str, Any]


class PixiEnvironment(NamedTuple):
    """What `pixi install` installs."""

    conda: dict[str, tuple[CondaPackage, ...]]  #: by platform
    conda_records: list[_Record]
    python: str  #: empty if it has no Python
    packages: list[Package]


def manifest_in(directory: Path, watched: WatchedFiles) -> dict[str, Any]:
    """Returns the settings of a project of pixi. Errors: ConfigError."""
    return watched.toml(directory / "pixi.toml") or table_at(watched.toml(directory / "pyproject.toml"), "tool", "pixi")


def uv_settings_of(manifest: dict[str, Any]) -> dict[str, Any]:
    """Returns which packages pixi builds without isolation, in the words of uv."""
    value = table_at(manifest, "pypi-options").get("no-build-isolation", [])
    return {"no-build-isolation" if isinstance(value, bool) else "no-build-isolation-package": value} if value else {}


def read(lock: Path, platforms: Sequence[Platform], watched: WatchedFiles) -> PixiEnvironment:
    """Returns the default environment, or the one that the caller runs in. Errors: ConfigError."""
    is_active = os.path.realpath(os.environ.get("PIXI_PROJECT_ROOT", os.devnull)) == str(lock.parent)
    name = os.environ.get("PIXI_ENVIRONMENT_NAME", "default") if is_active else "default"
    locked = yaml_files.parse(watched.text(lock), Any, where=str(lock))["environments"][name]["packages"]
    machines = {one.conda_name: one.machine for one in sorted(platforms) if one.conda_name in locked}
    if not machines:
        wanted = platforms[0].conda_name
        raise unusable(lock, f"it has no packages for {wanted}", f"Run `pixi workspace platform add {wanted}`")

    conda, conda_records, packages = {}, [], []
    for platform, machine in machines.items():
        options = ["--locked", "--no-install", "--json", f"--environment={name}", f"--platform={platform}"]
        records = json.loads(ask(lock, "pixi", "list", *options))
        if not all("url" in record for record in records):
            raise unusable(lock, "this release of pixi does not list the URLs of packages", "Update pixi")
        of_conda = _dependencies_first([record for record in records if record["kind"] == "conda"])
        conda[platform] = tuple(_conda_package(record, lock) for record in of_conda)
        conda_records += of_conda
        marker = {"marker": f"platform_machine == '{machine}'"}
        packages += [_python_package(record, lock) | marker for record in records if record["kind"] != "conda"]

    pythons = {".".join(one["version"].split(".")[:2]) for one in conda_records if one["name"] == "python"}
    if len(pythons) > 1:
        raise unusable(lock, "its platforms have different Pythons", f"Run `pixi add python={min(pythons)}`")
    python = min(pythons, default="")
    return PixiEnvironment(conda, conda_records, python, read_lock(lock_text(packages), lock.parent, python, lock))


def _dependencies_first(records: list[_Record]) -> list[_Record]:
    """Returns the order of installing. `graphlib` would not do, because conda's packages can form cycles."""
    waiting = {record["name"]: record for record in records}
    ordered = []

    def place(name: str) -> None:
        if record := waiting.pop(name, None):
            for dependency in record["depends"]:
                place(re.split(r"[^\w.-]", dependency)[0])
            ordered.append(record)

    for name in sorted(waiting):
        place(name)
    return ordered


def _conda_package(record: _Record, lock: Path) -> CondaPackage:
    if not re.fullmatch(r"https?://.*\.(conda|tar\.bz2)", record["url"] or ""):
        reason = f"the conda package {record['name']} does not come from a server"
        raise unusable(lock, reason, "Publish that package in a channel, or move it to [pypi-dependencies]")
    return CondaPackage(record["url"], record["sha256"] or "")


def _python_package(record: _Record, lock: Path) -> Package:
    package = {key: record[key] for key in ("name", "version") if record[key]}
    location = record["url"].removeprefix("direct+")
    if "://" not in location:
        location = (lock.parent / location).resolve().as_uri()
    url = urlsplit(location)
    options = parse_qs(f"{url.query}&{url.fragment}")
    subdirectory = {"subdirectory": options["subdirectory"][0]} if "subdirectory" in options else {}
    if url.scheme.startswith("git+"):
        repository = re.split("[?#]", location.removeprefix("git+"))[0]
        return package | {"vcs": {"type": "git", "url": repository, "commit-id": url.fragment, **subdirectory}}
    if url.scheme == "file" and os.path.isdir(path_of(location)):
        return package | {"directory": {"url": location}}
    file = {"url": location, "hashes": {"sha256": record["sha256"]} if record["sha256"] else {}, **subdirectory}
    return package | ({"wheels": [file]} if url.path.endswith(".whl") else {"archive": file})
