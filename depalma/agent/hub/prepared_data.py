"""Keeps the library `datasets` from giving a task the rows of another revision.

A task finds a data set of the hub as a local directory. If its README has `configs`, the library finds the tables that
it has prepared earlier by that metadata and the directory's last name alone. The files play no part.
"""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Mapping, Sequence

import msgspec

from depalma.model.jobs import DataVersion

_CACHE = "HF_DATASETS_CACHE"


def variables(repositories: Sequence[DataVersion], given: Mapping[str, str]) -> dict[str, str]:
    """Returns HF_DATASETS_CACHE for these data sets: a directory of their own in the cache that `given` names.

    It outlasts the attempt, because preparing a large data set takes long.
    """
    data_sets = [(data.repository.id, data.path, data.hub) for data in repositories if _is_data_set(data)]
    if not data_sets:
        return {}
    home = given.get("HF_HOME") or posixpath.join(given.get("XDG_CACHE_HOME") or "~/.cache", "huggingface")
    usual = given.get(_CACHE) or posixpath.join(home, "datasets")
    return {_CACHE: posixpath.join(usual, f"depalma-{hashlib.sha256(msgspec.json.encode(data_sets)).hexdigest()[:16]}")}


def confusion_problem(repositories: Sequence[DataVersion], paths: Mapping[DataVersion, str]) -> str:
    """Returns why `load_dataset` may take one data set of a job for another; empty if it cannot."""
    by_default = [data for data in paths if _is_data_set(data) and not data.path]
    for data in repositories:
        for other in by_default if _is_data_set(data) and not data.path else ():
            if other.repository.id == data.repository.id and _commit(other) != _commit(data):
                return (
                    f"`load_dataset({data.repository.id!r})` reads {other.name}, whatever revision it is given. "
                    f"To read {data.name}, give it a directory with =PATH, and load that"
                )
    by_name: dict[str, DataVersion] = {}
    for data, path in paths.items():
        name = posixpath.basename(path)
        if _is_data_set(data) and (other := by_name.setdefault(name, data)).hub != data.hub:
            return (
                f"{other.name} and {data.name} are both in directories named {name!r}, so `load_dataset` may take one "
                "for the other. Give one of them another name with =PATH"
            )
    return ""


def _commit(data: DataVersion) -> str:
    return data.hub.commit if data.hub is not None else ""


def _is_data_set(data: DataVersion) -> bool:
    return data.hub is not None and data.repository.kind == "dataset"
