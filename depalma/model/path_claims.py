"""The claims of a job on paths of its scratch directory, and what it means when two of them overlap. [pure]

The project snapshot, inputs, data sets, the checkpoint, outputs and the files for stdout and stderr all share one
directory, and any two of them may overlap. Without a rule, files are lost in silence: a data set inside the checkpoint
directory vanishes when the task resumes, or a step of a pipeline takes the previous step's checkpoint for its own. So
one table, `RULES`, gives each pair of kinds a meaning in each position, or refuses the pair.

The API refuses what the specification alone shows to be impossible, and a client what the inputs that it packs show.
The agent sees the names inside all archives, and applies the other rules (agent/scratch/scratch_layout.py).
docs/reference/files.md has the table for users.
The state machine must not use this module: a changed rule would change how stored logs are replayed.
"""

from __future__ import annotations

import posixpath
from collections import defaultdict
from collections.abc import Iterator, Mapping
from enum import Enum
from itertools import product
from typing import NamedTuple

from depalma.model.jobs import DataVersion, JobSpec, hub_data
from depalma.model.projects import OWN_PACKAGES
from depalma.model.task_parts import Part

#: The directory at the top of the scratch directory for a job's script and for Depalma's other files.
OWN_DIRECTORY = ".depalma"
HUB_CACHE = f"{OWN_DIRECTORY}/hub"


class Kind(Enum):
    """What claims a path. The values are the terms of the manual."""

    PROJECT = "snapshot"
    INPUT = "input"
    JOB_FILES = "job's files"
    JOB_CHECKPOINT = "job's checkpoint"  #: of another job, among the files that `--input job:N` brings
    STRAY_FILES = "stray files"  #: what another job has beside its outputs or, if it has none, beside its checkpoint
    DATA_SET = "data set"
    HUB_CACHE = "hub cache"
    OWN = "Depalma's files"
    CHECKPOINT = "checkpoint"
    OUTPUT = "output"
    STREAM = "stream file"


class Position(Enum):
    """Where one path is in relation to another one."""

    AT = "at"
    INSIDE = "inside"
    ABOVE = "above"


class Meaning(Enum):
    """What becomes of the first claim of a rule."""

    REFUSED = "refused"
    JOINED = "joined"  #: directories are merged, and different files of one name fail the task
    REPLACES = "replaces"  #: directories are merged, and the first claim's file wins
    YIELDS = "yields"  #: directories are merged, and the first claim's file is left out with a warning
    SEEDS = "seeds"  #: the files are the initial contents of the checkpoint directory
    SEEDS_WITH_WARNING = "seeds, with a warning"
    SET_ASIDE = "set aside"  #: the files are put beside the checkpoint directory, with a warning
    LINKED = "linked"  #: it is there in every attempt, and is not committed
    IF_WRITTEN = "if written"  #: only the files that the task has written are outputs
    APPENDS = "appends"
    SHARED = "shared"  #: both claims are on the same files, and neither affects the other


class Claim(NamedTuple):
    """A path and all that is below it. The claim of an archive is the directory into which it is unpacked."""

    kind: Kind
    path: str  #: normalised, and relative to the scratch directory, which is `.`
    label: str  #: how messages name the claim
    job: str = ""  #: from which the files come, if they are another job's: `42`, or `42.7` for one task
    part: Part = Part.OUTPUTS  #: which of that job's files they are


class Rule(NamedTuple):
    """The meaning of a claim of a `first` kind that has one of the `positions` to a claim of a `second` kind."""

    first: tuple[Kind, ...]
    positions: tuple[Position, ...]
    second: tuple[Kind, ...]
    meaning: Meaning


_AT, _INSIDE, _ABOVE = _ANYWHERE = tuple(Position)
_FROM_JOBS = (Kind.JOB_FILES, Kind.JOB_CHECKPOINT)
_INPUTS = (Kind.INPUT, *_FROM_JOBS)
_RESERVED = (Kind.HUB_CACHE, Kind.OWN)
_FILES = (Kind.PROJECT, *_INPUTS, Kind.STRAY_FILES, *_RESERVED)

#: Each pair of kinds has exactly one rule for each position, unless a job cannot have two claims of that kind.
RULES = (
    Rule((*_INPUTS, Kind.DATA_SET, *_RESERVED), _ANYWHERE, (Kind.PROJECT,), Meaning.REPLACES),
    Rule((*_INPUTS, Kind.OWN), _ANYWHERE, (*_INPUTS, Kind.OWN), Meaning.JOINED),
    Rule((Kind.HUB_CACHE,), _ANYWHERE, (*_INPUTS, Kind.OWN), Meaning.REPLACES),
    Rule((Kind.STRAY_FILES,), _ANYWHERE, (*_FILES, Kind.DATA_SET), Meaning.YIELDS),
    Rule((Kind.DATA_SET,), (_INSIDE,), (*_INPUTS, *_RESERVED), Meaning.JOINED),
    Rule((Kind.DATA_SET,), (_AT, _ABOVE), (*_INPUTS, *_RESERVED, Kind.DATA_SET, Kind.CHECKPOINT), Meaning.REFUSED),
    Rule((Kind.DATA_SET,), (_INSIDE,), (Kind.CHECKPOINT,), Meaning.LINKED),
    Rule((Kind.INPUT,), _ANYWHERE, (Kind.CHECKPOINT,), Meaning.SEEDS),
    Rule((Kind.JOB_FILES, Kind.STRAY_FILES), (_AT, _INSIDE), (Kind.CHECKPOINT,), Meaning.SEEDS),
    Rule((Kind.JOB_FILES, Kind.STRAY_FILES), (_ABOVE,), (Kind.CHECKPOINT,), Meaning.SEEDS_WITH_WARNING),
    Rule((Kind.PROJECT,), _ANYWHERE, (Kind.CHECKPOINT,), Meaning.SEEDS_WITH_WARNING),
    Rule((Kind.JOB_CHECKPOINT,), (_INSIDE, _ABOVE), (Kind.CHECKPOINT,), Meaning.SEEDS_WITH_WARNING),
    Rule((Kind.JOB_CHECKPOINT,), (_AT,), (Kind.CHECKPOINT,), Meaning.SET_ASIDE),
    Rule((Kind.CHECKPOINT,), _ANYWHERE, _RESERVED, Meaning.REFUSED),
    Rule((Kind.OUTPUT,), _ANYWHERE, (*_FILES, Kind.DATA_SET), Meaning.IF_WRITTEN),
    Rule((Kind.OUTPUT,), _ANYWHERE, (Kind.CHECKPOINT, Kind.OUTPUT, Kind.STREAM), Meaning.SHARED),
    Rule((Kind.STREAM,), _ANYWHERE, (*_FILES, Kind.STREAM), Meaning.APPENDS),
    Rule((Kind.STREAM,), (_INSIDE,), (Kind.CHECKPOINT,), Meaning.APPENDS),
    Rule((Kind.STREAM,), (_AT, _ABOVE), (Kind.CHECKPOINT,), Meaning.REFUSED),
    Rule((Kind.STREAM,), _ANYWHERE, (Kind.DATA_SET,), Meaning.REFUSED),
)
OPPOSITE = {_AT: _AT, _INSIDE: _ABOVE, _ABOVE: _INSIDE}
_MEANINGS = {case: rule.meaning for rule in RULES for case in product(rule.first, rule.positions, rule.second)}

PROJECT_CLAIM = Claim(Kind.PROJECT, ".", "the project")
HUB_CACHE_CLAIM = Claim(Kind.HUB_CACHE, HUB_CACHE, "the cache of the hub")


def position_of(path: str, other: str) -> Position | None:
    """Returns where a path is in relation to another one; None if they do not overlap."""
    if path == other:
        return Position.AT
    if other == "." or path.startswith(f"{other}/"):
        return Position.INSIDE
    return Position.ABOVE if path == "." or other.startswith(f"{path}/") else None


def meaning_of(claim: Claim, other: Claim) -> Meaning | None:
    """Returns what `RULES` says about two claims, which may be given in either order; None if they do not overlap."""
    position = position_of(claim.path, other.path)
    if position is None:
        return None
    return _MEANINGS.get((claim.kind, position, other.kind)) or _MEANINGS[other.kind, OPPOSITE[position], claim.kind]


def claims_of(spec: JobSpec) -> Iterator[Claim]:
    """Yields each path of the scratch directory that a valid job uses, as a claim that says what it is used for.

    All files of another job are one claim here: whether they include a checkpoint is known only when it has ended.
    """
    project, start = spec.project, start_of(spec)
    if project is not None and project.source is not None:
        yield PROJECT_CLAIM
        if any(path.startswith(f"{OWN_PACKAGES}/") for path in project.import_paths):
            yield Claim(Kind.OWN, OWN_PACKAGES, "the project's own packages")
    if spec.terminal or spec.script:
        yield Claim(Kind.OWN, OWN_DIRECTORY, "Depalma's own files")
    if hub_data(spec):
        yield HUB_CACHE_CLAIM
    if spec.inputs is not None:
        yield input_claim(start)
    for dependency in spec.after:
        if dependency.files:
            yield Claim(Kind.JOB_FILES, below(start, dependency.files), "the files of another job")
    yield from data_claims(spec).values()
    if spec.checkpoint:
        yield checkpoint_claim(spec.checkpoint)
    for pattern in spec.outputs:
        yield Claim(Kind.OUTPUT, pattern, "an output")
    if spec.kind == "command" and not spec.cwd:
        for stream, file in (("stdout", spec.stdout), ("stderr", spec.stderr)):
            if file and not file.startswith("/"):
                yield Claim(Kind.STREAM, below(start, file), f"the file for {stream}")


def start_of(spec: JobSpec) -> str:
    """Returns the directory to which the paths of inputs and data sets are relative."""
    return posixpath.normpath(spec.project.directory) if spec.project else "."


def below(directory: str, path: str) -> str:
    """Returns the normalised form of a path that is relative to a directory."""
    return posixpath.normpath(posixpath.join(directory, path))


def input_claim(start: str) -> Claim:
    """Returns the claim of a job's inputs on `start`, the directory in which its tasks start."""
    return Claim(Kind.INPUT, start, "an input")


def checkpoint_claim(directory: str) -> Claim:
    """Returns the claim of a job's own checkpoint directory."""
    return Claim(Kind.CHECKPOINT, directory, "the checkpoint directory")


def data_claims(spec: JobSpec) -> dict[DataVersion, Claim]:
    """Returns the claims of those data sets and repositories of the hub that a task finds as directories."""
    by_path = {data.path or data.name: data for data in spec.data if data.path or data.hub is None}
    for data in hub_data(spec):
        repository = data.repository
        # Offline, `load_dataset("ORG/NAME")` ignores the hub's cache, but it reads a directory of that name.
        if not data.path and repository.kind == "dataset":
            by_path.setdefault(repository.id, data)
    start = start_of(spec)
    return {data: Claim(Kind.DATA_SET, below(start, path), f"data set {data.name}") for path, data in by_path.items()}


def linked_in_checkpoint(spec: JobSpec) -> frozenset[str]:
    """Returns the paths of the data sets in the checkpoint directory, relative to that directory."""
    checkpoint = checkpoint_claim(spec.checkpoint)
    linked = (claim for claim in data_claims(spec).values() if meaning_of(claim, checkpoint) is Meaning.LINKED)
    return frozenset(claim.path.removeprefix(f"{spec.checkpoint}/") for claim in linked)


def claims_problem(spec: JobSpec) -> str:
    """Returns why a valid specification is refused because two of its paths overlap; empty if no rule refuses it."""
    if not (spec.data or spec.checkpoint):  # Every refusal involves one of these, and most calls have neither.
        return ""
    # A job may have over a thousand claims, so each is compared only with one claim of each kind at or above its path.
    claims = list(claims_of(spec))
    by_path: dict[str, dict[Kind, Claim]] = defaultdict(dict)
    for claim in claims:
        by_path[claim.path].setdefault(claim.kind, claim)
    for inner in claims:
        for path in paths_down_to(inner.path):
            for outer in by_path.get(path, {}).values():
                if outer is not inner and meaning_of(inner, outer) is Meaning.REFUSED:
                    field = "data.path" if Kind.DATA_SET in (inner.kind, outer.kind) else "checkpoint"
                    where = "at the path of" if path == inner.path else "inside"
                    overlap = f"{inner.label} ({inner.path!r}) cannot be {where} {outer.label} ({path!r})"
                    return f"{field}: {overlap}; give one of them another path"
    return ""


def inputs_problem(data: tuple[DataVersion, ...], inputs: Mapping[str, bool]) -> str:
    """Returns why a data set cannot have its path among a job's inputs; empty if all can.

    `inputs` has each path that these take, with the directories above it, and says whether it is a directory.
    """
    for claim in data_claims(JobSpec(kind="command", data=data)).values():  # Both count from where the task starts.
        for path in paths_down_to(claim.path):
            if path in inputs and (path == claim.path or not inputs[path]):
                return f"{path!r} is both an input and a data set: the input and {claim.label} need different paths"
    return ""


def paths_down_to(path: str) -> Iterator[str]:
    """Yields the top of the scratch directory and each prefix of a path: `.`, `a` and `a/b` for `a/b`."""
    yield "."
    yield from (path[:index] for index, character in enumerate(f"{path}/") if character == "/")
