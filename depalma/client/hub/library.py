"""Runs `huggingface_hub` in an environment that uv keeps for it, so that Depalma does not depend on the library."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from depalma.client.project import indexes
from depalma.client.project.cache import WatchedFiles
from depalma.client.project.uv_files import machine_settings
from depalma.errors import ConfigError
from depalma.files import hub_listing
from depalma.files.hub_listing import ListedFile
from depalma.files.package_files import uv_program
from depalma.model.hub import HubPin, Repository

_REQUIREMENT = "huggingface_hub>=1,<3"
_PROGRAM = Path(__file__).with_name("program.py")
_SHOWN_NAMES = 8


class NotOnHub(ConfigError):
    """The repository exists, but has no such revision or no such files."""


class Revision(Struct, frozen=True):
    """A commit of a repository as the hub describes it, or a part of that."""

    commit: str
    private: bool
    files: list[ListedFile]
    pattern: str = ""  #: what has selected `files`
    left_out: list[ListedFile] = []

    @property
    def size_bytes(self) -> int:
        """The total size of the selected files."""
        return sum(file.size_bytes for file in self.files)

    @property
    def listing(self) -> bytes:
        """The contents of `listing.json`, which names the selected files and those left out."""
        return hub_listing.encode(self.files, self.left_out)

    @property
    def pin(self) -> HubPin:
        """The record by which a job's spec identifies this revision: its commit, and a hash of its list of files."""
        return HubPin(self.commit, hashlib.sha256(self.listing).hexdigest(), self.private, self.pattern)


def part_of(whole: Revision, name: str, pattern: str) -> Revision:
    """Returns the files that a pattern selects in the revision of this name. Errors: NotOnHub if there are none."""
    files: list[ListedFile] = []
    left_out: list[ListedFile] = []
    for file in whole.files:
        (files if file.is_selected_by(pattern) else left_out).append(file)
    if files:
        return Revision(whole.commit, whole.private, files, pattern, left_out)
    if any(file.is_selected_by(f"**/{pattern}") for file in whole.files):
        hint = f"'**/{pattern}' also looks in directories"
    elif any(file.is_selected_by(f"{pattern}=*") for file in whole.files):
        hint = "'=' begins the path of the directory in the task, so write '?' for it in a pattern"
    else:
        top = sorted({"".join(file.name.partition("/")[:2]) for file in whole.files})
        shown = ", ".join(name if name.isprintable() else repr(name) for name in top[:_SHOWN_NAMES])
        more = f" and {len(top) - _SHOWN_NAMES} more" if len(top) > _SHOWN_NAMES else ""
        hint = f"its top directory has {shown or 'nothing'}{more}"
    raise NotOnHub(f"no file of the revision {name} matches {pattern!r}; {hint}")


def describe(repository: Repository) -> Revision:
    """Asks the hub for the commit that a revision stands for now. Errors: ConfigError."""
    return msgspec.convert(_run("describe", repository, shows_progress=False), Revision)


def download(repository: Repository, commit: str, names: Sequence[str] = (), *, shows_progress: bool) -> Path:
    """Returns the directory of a commit in the user's own cache of the hub, with these files or else with all.

    Errors: ConfigError.
    """
    answer = _run("download", repository._replace(revision=commit), names, shows_progress=shows_progress)
    return Path(answer["directory"])


def _index_variables() -> dict[str, str]:
    """Returns the variables that give uv pip's index, unless the user has set up another one for uv."""
    watched = WatchedFiles()
    of_uv = indexes.of_uv_variables().before(indexes.of_uv(machine_settings(watched)))
    index = "" if of_uv.replaces_pypi else indexes.pip_setting("index-url", watched)
    return {"UV_DEFAULT_INDEX": index} if index else {}


def _run(action: str, repository: Repository, names: Sequence[str] = (), *, shows_progress: bool) -> dict[str, Any]:
    """Runs an action of program.py under uv, and returns its JSON answer. Errors: ConfigError."""
    in_environment = [uv_program(), "tool", "run", "--quiet", "--python", sys.executable, "--from", _REQUIREMENT]
    done = subprocess.run(
        [*in_environment, "python", "-I", str(_PROGRAM), action, *repository],
        env={"HF_HUB_DISABLE_TELEMETRY": "1", **os.environ, **_index_variables()},
        input=msgspec.json.encode(names),
        stdout=subprocess.PIPE,
        stderr=None if shows_progress else subprocess.PIPE,
        check=False,
    )
    if done.returncode:
        said = (done.stderr or b"").decode(errors="replace").strip()[-1000:]
        raise ConfigError(f"uv cannot install or run huggingface_hub: {said or f'exit code {done.returncode}'}")
    answer: dict[str, Any] = msgspec.json.decode(done.stdout)
    if "error" in answer:
        raise (NotOnHub if answer.get("is_unknown_revision") else ConfigError)(answer["error"])
    return answer
