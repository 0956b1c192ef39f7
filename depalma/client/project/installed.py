"""Lists what the caller's environment has, for `--project installed`."""

from __future__ import annotations

import json
import os
import sys
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

from packaging.utils import canonicalize_name

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.lock import path_of
from depalma.common.files.package_files import run_tool

_DESCRIBE = "import json, sys; print(json.dumps([sys.version_info[1], sys.path[1:]]))"


class Installed(NamedTuple):
    """An environment of this machine."""

    python: str
    requirements: list[str]


def installed_in(prefix: str, watched: WatchedFiles) -> Installed:
    """Returns the Python version and packages of the environment at `prefix`; without one, those of this process.

    Errors: PackageProblem.
    """
    minor, import_paths = sys.version_info.minor, sys.path
    if prefix:
        python = Path(prefix, "Scripts" if os.name == "nt" else "bin", "python")
        minor, import_paths = json.loads(run_tool(python, "-c", _DESCRIBE).splitlines()[-1])
    directories = [path for path in import_paths if os.path.basename(path) in ("site-packages", "dist-packages")]
    for directory in directories:
        watched.watch(Path(directory))

    requirements: dict[str, str] = {}
    for distribution in metadata.distributions(path=directories):
        # An installation that was interrupted leaves a directory without metadata.
        if distribution.read_text("METADATA") or distribution.read_text("PKG-INFO"):
            requirements.setdefault(canonicalize_name(distribution.name), _requirement(distribution))
    requirements.pop("depalma", None)
    return Installed(f"3.{minor}", sorted(requirements.values()))


def _requirement(distribution: metadata.Distribution) -> str:
    """Returns the requirement that installs a distribution again: by its version, or by the URL that it came from."""
    origin = json.loads(distribution.read_text("direct_url.json") or "{}")
    url = origin.get("url", "")
    # Packages of conda name the directory in which they were built, which is why `uv pip freeze` would not do.
    if not url or (url.startswith("file:") and not os.path.exists(path_of(url))):
        return f"{distribution.name}=={distribution.version}"
    if "vcs_info" in origin:
        url = f"{origin['vcs_info']['vcs']}+{url}@{origin['vcs_info']['commit_id']}"
    if "subdirectory" in origin:
        url += f"#subdirectory={origin['subdirectory']}"
    return f"{distribution.name} @ {url}"
