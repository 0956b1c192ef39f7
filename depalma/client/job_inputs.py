"""Tells the inputs that name jobs (`job:42`) from those that name local files."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

_PREFIX = "job:"


class JobInput(NamedTuple):
    """The output files of a job, as an input of another."""

    job: str  #: as it was written: an id, `last`, or a name in a graph
    directory: str  #: where tasks find them


class Inputs(NamedTuple):
    """The inputs of a job."""

    paths: list[str | os.PathLike[str]]
    jobs: list[JobInput]


def split_inputs(given: Any) -> Inputs:
    """Sorts one input or several. A file that is really called `job:42` stays a file. Errors: ValueError."""
    is_several = isinstance(given, Iterable) and not isinstance(given, str | bytes | Mapping)
    inputs = Inputs([], [])
    for entry in given if is_several else filter(None, [given]):
        if not isinstance(entry, str | os.PathLike):
            raise ValueError(f"inputs: {entry!r:.80} given; allowed: a list of paths, or of PATH=NAME, or of job:ID")
        source, _, directory = str(entry).partition("=")
        if isinstance(entry, str) and source.startswith(_PREFIX) and not any(map(os.path.exists, (entry, source))):
            inputs.jobs.append(JobInput(source.removeprefix(_PREFIX), posixpath.normpath(directory)))
        else:
            inputs.paths.append(entry)
    return inputs
