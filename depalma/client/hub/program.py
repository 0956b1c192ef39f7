"""Talks to the hub. It runs in an environment that has `huggingface_hub`, but not Depalma.

Started by file name as `program.py describe|download KIND ID REVISION`. `download` reads a JSON list of the wanted
files, which is empty for all of them. It prints one JSON object, which has the key `error` after a failure.
The library finds the user's token, mirror and cache by itself.
"""

from __future__ import annotations

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import huggingface_hub
from huggingface_hub import errors
from huggingface_hub.hf_api import RepoFile

_ANSWER_S = 30
_LOG_IN = "log in with `hf auth login` or set HF_TOKEN"
_GATED = f"it is gated; ask for access on its page, and {_LOG_IN}"
_DOWNLOADS_AT_ONCE = 8  #: as in `snapshot_download`


def describe(kind: str, repo_id: str, revision: str) -> dict[str, object]:
    """Returns the commit and the files of a revision on the hub, as the fields of a `Revision` (sending.py)."""
    info = huggingface_hub.repo_info(repo_id, repo_type=kind, revision=revision, timeout=_ANSWER_S)
    entries = huggingface_hub.list_repo_tree(repo_id, repo_type=kind, revision=info.sha, recursive=True)
    files = [
        (entry.path, entry.size, entry.lfs.sha256 if entry.lfs else entry.blob_id)
        for entry in entries
        if isinstance(entry, RepoFile)
    ]
    if any("*" in file_hash for _, _, file_hash in files):  # The hub lists files for everybody, but hides their hashes.
        return {"error": _GATED}
    return {"commit": info.sha, "private": bool(info.gated or info.private), "files": files}


def download(kind: str, repo_id: str, revision: str) -> dict[str, object]:
    """Downloads the files named on stdin, or all, into the user's cache of the hub, and returns their directory."""
    names = json.load(sys.stdin)
    if not names:
        return {"directory": huggingface_hub.snapshot_download(repo_id, repo_type=kind, revision=revision)}
    # As `allow_patterns`, each of many thousand names would be compared with each file.
    with ThreadPoolExecutor(_DOWNLOADS_AT_ONCE) as pool:
        paths = list(
            pool.map(partial(huggingface_hub.hf_hub_download, repo_id, repo_type=kind, revision=revision), names)
        )
    return {"directory": str(Path(paths[0]).parents[names[0].count("/")])}


def _explain(error: Exception) -> str:
    """Returns the message for the user, with advice, for an error of `huggingface_hub`."""
    if isinstance(error, errors.GatedRepoError):
        return _GATED
    if isinstance(error, errors.RepositoryNotFoundError):
        return f"the hub has no such repository. Data sets begin with hf://datasets/. If it is private, {_LOG_IN}"
    if isinstance(error, errors.RevisionNotFoundError):
        return "the repository has no such branch, tag or commit"
    detail = " ".join(str(error).split()) or type(error).__name__
    return f"this machine cannot get it from the hub: {detail}"


def main() -> None:
    """Carries out the action that the arguments name."""
    # These variables were changed only for uv: the authorities of pip must not vouch for the hub.
    for name, value in json.loads(os.environ.pop("DEPALMA_OWN_VARIABLES", "{}")).items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    action = {"describe": describe, "download": download}[sys.argv[1]]
    try:
        answer = action(*sys.argv[2:])
    except Exception as error:  # The classes of network errors differ between the library's releases.
        answer = {"error": _explain(error), "is_unknown_revision": isinstance(error, errors.RevisionNotFoundError)}
    json.dump(answer, sys.stdout)


if __name__ == "__main__":
    main()
