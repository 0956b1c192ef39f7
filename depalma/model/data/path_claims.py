"""Where the files of a job lie in its scratch directory, and which paths cannot go together. [pure]

The project is the base, and two other different files of one name fail the job. The API refuses what the specification
alone shows to be impossible, and a client what the inputs that it packs show. Only the agent sees the names inside all
archives (agent/scratch/scratch_layout.py).
The state machine must not use this module: a changed rule would change how stored logs are replayed.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping

from depalma.model.jobs import DataVersion, JobSpec, hub_data
from depalma.model.software.projects import OWN_PACKAGES

#: The directory at the top of the scratch directory for a job's script and for Depalma's other files.
OWN_DIRECTORY = ".depalma"
HUB_CACHE = f"{OWN_DIRECTORY}/hub"
#: A wildcard that stands for itself, as in the name of a project's subdirectory before a job's outputs.
_ESCAPED = re.compile(r"\[([*?[])\]")


def start_of(spec: JobSpec) -> str:
    """Returns the directory to which the paths of inputs and data sets are relative."""
    return posixpath.normpath(spec.project.directory) if spec.project else "."


def replaced_paths(spec: JobSpec) -> tuple[str, ...]:
    """Returns the outputs that replace the project's directories of their names: those without wildcards.

    The directory in which the task starts, and those above it, hold its code. They are never replaced.
    """
    start = start_of(spec)
    plain = (_ESCAPED.sub(r"\1", glob) for glob in spec.outputs if set("*?[").isdisjoint(_ESCAPED.sub("", glob)))
    return tuple(path for path in plain if not is_within(start, path))


def below(directory: str, path: str) -> str:
    """Returns the normalised form of a path that is relative to a directory."""
    return posixpath.normpath(posixpath.join(directory, path))


def is_within(path: str, directory: str) -> bool:
    """Returns whether a normalised path is a directory itself, or lies below it."""
    return directory in (".", path) or path.startswith(f"{directory}/")


def paths_down_to(path: str) -> Iterator[str]:
    """Yields the top of the scratch directory and each prefix of a path: `.`, `a` and `a/b` for `a/b`."""
    yield "."
    yield from (path[:index] for index, character in enumerate(f"{path}/") if character == "/")


def data_paths(spec: JobSpec) -> dict[DataVersion, str]:
    """Returns the paths of those data sets and repositories of the hub that a task finds as directories."""
    by_path = {data.path or data.name: data for data in spec.data if data.path or data.hub is None}
    for data in hub_data(spec):
        repository = data.repository
        # Offline, `load_dataset("ORG/NAME")` ignores the hub's cache, but it reads a directory of that name.
        if not data.path and repository.kind == "dataset":
            by_path.setdefault(repository.id, data)
    start = start_of(spec)
    return {data: below(start, path) for path, data in by_path.items()}


def claims_problem(spec: JobSpec) -> str:
    """Returns why a valid specification is refused because two of its paths overlap; empty if none do.

    Nothing lies in a data set, which is read-only, and the checkpoint is apart from Depalma's own files.
    """
    if not (spec.data or spec.checkpoint):
        return ""
    if spec.checkpoint.partition("/")[0] in (OWN_DIRECTORY, OWN_PACKAGES):
        return f"checkpoint: {spec.checkpoint!r} is among Depalma's own files; give it another path"
    data_sets = [(path, f"data set {data.name}") for data, path in data_paths(spec).items()]
    labels = dict(data_sets)
    for inner, label in (*data_sets, *_other_paths(spec)):
        for path in paths_down_to(inner):
            if labels.get(path, label) != label:
                where = "at the path of" if path == inner else "inside"
                overlap = f"{label} ({inner!r}) cannot be {where} {labels[path]} ({path!r})"
                return f"data.path: {overlap}; give one of them another path"
    return ""


def _other_paths(spec: JobSpec) -> Iterator[tuple[str, str]]:
    """Yields the paths that a job needs beside those of its data sets, each with how messages name it."""
    start = start_of(spec)
    yield from ((path, "Depalma's own files") for path in (HUB_CACHE, OWN_PACKAGES))
    yield from ((below(start, one.files), "the files of another job") for one in spec.after if one.files)
    if spec.checkpoint:
        yield spec.checkpoint, "the checkpoint directory"
    for stream, file in (("stdout", spec.stdout), ("stderr", spec.stderr)):
        if file and not (file.startswith("/") or spec.cwd):
            yield below(start, file), f"the file for {stream}"


def inputs_problem(data: tuple[DataVersion, ...], inputs: Mapping[str, bool]) -> str:
    """Returns why a data set cannot have its path among a job's inputs; empty if all can.

    `inputs` has each path that these take, with the directories above it, and says whether it is a directory.
    """
    for one, place in data_paths(JobSpec(kind="command", data=data)).items():  # Both count from where the task starts.
        for path in paths_down_to(place):
            if path in inputs and (path == place or not inputs[path]):
                return f"an input and data set {one.name} both have {path!r}; keep them apart with =NAME"
    return ""
