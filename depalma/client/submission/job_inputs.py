"""Reads how inputs and data sets are written: a local path, `job:42`, `NAME=PATH`."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from depalma.model.jobs import DataVersion
from depalma.model.submission.job_names import is_job_name

_PREFIX = "job:"


class JobInput(NamedTuple):
    """The files of a job, as an input of another."""

    job: str  #: as it was written: an id, `last` or a name, perhaps with `.TASK`
    directory: str  #: where tasks find them


class Inputs(NamedTuple):
    """The inputs of a job."""

    paths: list[str | os.PathLike[str]]
    jobs: list[JobInput]


def is_several(given: object) -> bool:
    """Returns whether an option's value is a list of values: any iterable but a text, bytes, a mapping or a job."""
    is_job = hasattr(type(given), "_as_items")  # Importing its class would slow down each start of `depalmactl`.
    return isinstance(given, Iterable) and not isinstance(given, str | bytes | Mapping) and not is_job


def split_inputs(given: Any) -> Inputs:
    """Divides the option `inputs` into local paths and jobs. A file named `job:42` stays a file. Errors: ValueError."""
    inputs = Inputs([], [])
    for entry in given if is_several(given) else filter(None, [given]):
        if not isinstance(entry, str | os.PathLike):
            raise ValueError(f"inputs: {entry!r:.80} given; allowed: a list of paths, or of PATH=NAME, or of job:ID")
        source, _, directory = str(entry).partition("=")
        if names_job(entry) and names_job(source):
            inputs.jobs.append(JobInput(source.removeprefix(_PREFIX), posixpath.normpath(directory)))
        else:
            inputs.paths.append(entry)
    return inputs


def names_job(given: object) -> bool:
    """Returns whether something is a text such as `job:42`, and no file has that name."""
    return isinstance(given, str) and given.startswith(_PREFIX) and not os.path.exists(given)


def is_job_or_task(text: str) -> bool:
    """Returns whether a text may follow `job:`, as `42`, `42.7`, `last` and names may."""
    return bool(re.fullmatch(r"(last|[1-9][0-9]{0,17})(\.[0-9]{1,9})?", text)) or is_job_name(text)


def data_version(text: str) -> DataVersion:
    """Reads `NAME` or `NAME=PATH`. The leader checks both."""
    name, equals, path = text.partition("=")
    path = posixpath.normpath(path.replace(os.sep, "/")) if equals else name
    return DataVersion(name, path="" if path == name else path)


def split_own_inputs(given: Any) -> tuple[list[str], list[Any]]:
    """Divides the `inputs` of a map into those that differ by task, such as `{}`, and the rest. Errors: ValueError.

    A file whose name has braces stays a file.
    """
    paths, jobs = split_inputs(given)
    with_braces = [path for path in paths if isinstance(path, str) and re.search(r"\{[^{}]*\}", path)]
    own = [path for path in with_braces if not (os.path.exists(path) or os.path.exists(path.rpartition("=")[0]))]
    return own, [*(path for path in paths if path not in own), *(f"{_PREFIX}{job}={place}" for job, place in jobs)]
