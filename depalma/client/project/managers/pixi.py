"""Has pixi read a `pixi.lock`, which has conda packages and Python packages for each platform."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qs, unquote, urlsplit

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.lock import Package, lock_text, path_of, read_lock
from depalma.client.project.managers.tool import ask, unusable
from depalma.client.project.request import table_at
from depalma.common.files import yaml_files
from depalma.model.software.environments import Platform
from depalma.model.software.projects import CondaPackage

#: An entry of `pixi list --json`.
_Record = dict[str, Any]
_MOVE_VARIABLES = "Move that to a feature which this environment lacks, and give the job its variables with --env"


class PixiEnvironment(NamedTuple):
    """What `pixi install` installs."""

    conda: dict[str, tuple[CondaPackage, ...]]  #: by platform
    conda_records: list[_Record]
    python: str  #: empty if it has no Python
    packages: list[Package]
    variables: dict[str, str]


def manifest_in(directory: Path, watched: WatchedFiles) -> dict[str, Any]:
    """Returns the settings of a project of pixi. Errors: ConfigError."""
    return watched.toml(directory / "pixi.toml") or table_at(watched.toml(directory / "pyproject.toml"), "tool", "pixi")


def uv_settings_of(manifest: dict[str, Any]) -> dict[str, Any]:
    """Returns which packages pixi builds without isolation, in the words of uv."""
    value = table_at(manifest, "pypi-options").get("no-build-isolation", [])
    return {"no-build-isolation" if isinstance(value, bool) else "no-build-isolation-package": value} if value else {}


def read(lock: Path, platforms: Sequence[Platform], watched: WatchedFiles) -> PixiEnvironment:
    """Returns the locked packages of pixi's default environment, or of the one that the caller runs in, for the hosts'
    platforms.

    Errors: ConfigError.
    """
    is_active = os.path.realpath(os.environ.get("PIXI_PROJECT_ROOT", os.devnull)) == str(lock.parent)
    name = os.environ.get("PIXI_ENVIRONMENT_NAME", "default") if is_active else "default"
    locked = _variants_in(yaml_files.parse(watched.text(lock), Any, where=str(lock)), name)
    machines = {one.conda_name: one.machine for one in sorted(platforms) if one.conda_name in locked}
    if not machines:
        wanted = platforms[0].conda_name
        raise unusable(lock, f"it has no packages for {wanted}", f"Run `pixi workspace platform add {wanted}`")

    conda, conda_records, packages = {}, [], []
    for platform, machine in machines.items():
        is_plain = locked[platform].keys() == {platform}
        variant = platform if is_plain else _variant_names(lock, name, platform, platforms)[0]
        options = ["--locked", "--no-install", "--json", f"--environment={name}", f"--platform={variant}"]
        records = json.loads(ask(lock, "pixi", "list", *options))
        if not all("url" in record for record in records):
            raise unusable(lock, "this release of pixi does not list the URLs of packages", "Update pixi")
        of_conda = _dependencies_first([record for record in records if record["kind"] == "conda"])
        conda[platform] = tuple(_conda_package(record, lock) for record in of_conda)
        # If pixi cannot match a name with a variant in the lock, it lists nothing, or the packages of the plain one.
        if not is_plain and _file_names(one.url for one in conda[platform]) not in locked[platform].values():
            raise unusable(lock, f"pixi lists other packages for {variant} than the lock has", "Run `pixi lock`")
        conda_records += of_conda
        marker = {"marker": f"platform_machine == '{machine}'"}
        packages += [_python_package(record, lock) | marker for record in records if record["kind"] != "conda"]

    pythons = {".".join(one["version"].split(".")[:2]) for one in conda_records if one["name"] == "python"}
    if len(pythons) > 1:
        raise unusable(lock, "its platforms have different Pythons", f"Run `pixi add python={min(pythons)}`")
    python = min(pythons, default="")
    packages = read_lock(lock_text(packages), lock.parent, python, lock)
    variables = [_variables_of(lock, manifest_in(lock.parent, watched), name, platform) for platform in machines]
    if any(one != variables[0] for one in variables):
        raise unusable(lock, "[activation] sets other variables for each platform of the hosts", _MOVE_VARIABLES)
    return PixiEnvironment(conda, conda_records, python, packages, variables[0])


def _variables_of(lock: Path, manifest: dict[str, Any], environment: str, platform: str) -> dict[str, str]:
    """Returns the variables of `[activation]` for an environment. What needs a shell is refused."""
    entry, as_table = (
        table_at(manifest, "environments").get(environment),
        table_at(manifest, "environments", environment),
    )
    features = entry if isinstance(entry, list) else as_table.get("features", [])
    tables = [as_table, *(table_at(manifest, "feature", feature) for feature in features)]
    variables: dict[str, str] = {}
    for table in tables if as_table.get("no-default-feature") else [*tables, manifest]:  # The first value wins.
        targets = table_at(table, "target")
        # Any target that is not for another system may be for this one, under a name that the manifest has chosen.
        fitting = [name for name in reversed(targets) if name == platform or not re.match("win|osx|macos|linux-", name)]
        for part in (*(targets[name] for name in fitting), table):
            activation = table_at(part, "activation")
            if any(activation[key] for key in activation.keys() - {"env"}):
                raise unusable(lock, "a job does not run the scripts of [activation]", _MOVE_VARIABLES)
            variables = table_at(activation, "env") | variables
    for name, value in variables.items():
        if re.search(r"""[$`"\\]""", value):
            raise unusable(lock, f"a shell would have to expand {name} of [activation]", _MOVE_VARIABLES)
    return variables


def _variants_in(document: dict[str, Any], environment: str) -> dict[str, dict[str, set[str]]]:
    """Returns the files of an environment's conda packages, by conda's platform and by the lock's key for a variant.

    Since pixi 0.71, a platform with requirements such as CUDA is a variant with a key like `p1`.
    """
    subdirectories = {one["name"]: one.get("subdir") for one in document.get("platforms", ())}
    variants: dict[str, dict[str, set[str]]] = {}
    for key, entries in document["environments"][environment]["packages"].items():
        files = _file_names(entry["conda"] for entry in entries if "conda" in entry)
        variants.setdefault(subdirectories.get(key) or key, {})[key] = files
    return variants


def _file_names(urls: Iterable[str]) -> set[str]:
    return {unquote(url.rpartition("/")[2]) for url in urls}


def _variant_names(lock: Path, environment: str, platform: str, hosts: Sequence[Platform]) -> list[str]:
    """Returns the manifest's names for the variants of a platform, the best first. pixi's commands know no others.

    pixi itself takes the first variant that the machine can run. The machine that submits often has no GPU, so it
    must not decide.
    """
    remedy = "A lock whose platforms have requirements needs pixi 0.71 or newer"
    listed = json.loads(ask(lock, "pixi", "workspace", "platform", "list", "--json", remedy=remedy))["platforms"]
    variants = [one for one in listed if one["subdir"] == platform and environment in one["environments"]]
    if not variants:
        raise unusable(lock, f"the manifest has no platform for {platform} any longer", "Run `pixi lock`")
    oldest = min(_glibc_in(one.libc) for one in hosts if one.conda_name == platform)
    variants.sort(key=lambda one: bool(oldest) and _glibc_in(" ".join(one["virtual_packages"])) > oldest)
    return [one["name"] for one in variants]


def _glibc_in(text: str) -> tuple[int, ...]:
    """Returns the version in a text such as `glibc 2.36` or `cuda=12 glibc=2.28`; empty if it has none."""
    found = re.search(r"glibc[ =]([0-9]+)\.([0-9]+)", text)
    return tuple(map(int, found.groups())) if found else ()


def _dependencies_first(records: list[_Record]) -> list[_Record]:
    """Returns conda packages in the order of installing, each after its dependencies.

    `graphlib` would not do, because they can form cycles.
    """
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
    """Returns the URL and hash of a conda package that pixi lists. A local one is refused: hosts download them."""
    if not re.fullmatch(r"https?://.*\.(conda|tar\.bz2)", record["url"] or ""):
        reason = f"the conda package {record['name']} does not come from a server"
        raise unusable(lock, reason, "Publish that package in a channel, or move it to [pypi-dependencies]")
    return CondaPackage(record["url"], record["sha256"] or "")


def _python_package(record: _Record, lock: Path) -> Package:
    """Converts a Python package that pixi lists into an entry of `pylock.toml`."""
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
