"""Runs `huggingface_hub` in an environment that uv keeps for it, so that Depalma does not depend on the library."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.pip_index import pip_index_variables
from depalma.errors import ConfigError
from depalma.files import hub_listing
from depalma.files.hub_listing import ListedFile
from depalma.files.package_files import uv_program
from depalma.model.hub import HubPin, Repository

_REQUIREMENT = "huggingface_hub>=1,<3"
_PROGRAM = Path(__file__).with_name("program.py")


class Revision(Struct, frozen=True):
    """A commit of a repository, as the hub describes it."""

    commit: str
    private: bool
    files: list[ListedFile]

    @property
    def size_bytes(self) -> int:
        """The size of its files together."""
        return sum(file.size_bytes for file in self.files)

    @property
    def pin(self) -> HubPin:
        """What a job holds of it."""
        return HubPin(self.commit, hashlib.sha256(hub_listing.encode(self.files)).hexdigest(), self.private)


def describe(repository: Repository) -> Revision:
    """Asks the hub for the commit that a revision stands for now. Errors: ConfigError."""
    return msgspec.convert(_run("describe", repository, shows_progress=False), Revision)


def download(repository: Repository, commit: str, *, shows_progress: bool) -> Path:
    """Returns the directory of a commit in the user's own cache of the hub. Errors: ConfigError."""
    return Path(_run("download", repository._replace(revision=commit), shows_progress=shows_progress)["directory"])


def _index_variables() -> dict[str, str]:
    """Returns the variables that give uv pip's index, unless the user has set up another one for uv."""
    watched = WatchedFiles()
    configuration = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))
    watched.watch(Path(os.environ.get("UV_CONFIG_FILE") or configuration / "uv" / "uv.toml"))
    return pip_index_variables(watched)


def _run(action: str, repository: Repository, *, shows_progress: bool) -> dict[str, Any]:
    in_environment = [uv_program(), "tool", "run", "--quiet", "--python", sys.executable, "--from", _REQUIREMENT]
    done = subprocess.run(
        [*in_environment, "python", "-I", str(_PROGRAM), action, *repository],
        env={"HF_HUB_DISABLE_TELEMETRY": "1", **os.environ, **_index_variables()},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=None if shows_progress else subprocess.PIPE,
        check=False,
    )
    if done.returncode:
        said = (done.stderr or b"").decode(errors="replace").strip()[-1000:]
        raise ConfigError(f"uv cannot install or run huggingface_hub: {said or f'exit code {done.returncode}'}")
    answer: dict[str, Any] = msgspec.json.decode(done.stdout)
    if "error" in answer:
        raise ConfigError(answer["error"])
    return answer
