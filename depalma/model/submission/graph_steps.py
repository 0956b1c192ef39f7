"""The way from a stored job back to a step of a graph's file: what a step says, and what it cannot say. [pure]

The table of options drives it. A field that decides a result, and that nothing here knows, keeps its job from being a
step. So a new option cannot make a written graph give other results unnoticed.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from depalma.model.data.path_claims import start_of
from depalma.model.jobs import OPTIONS, DataVersion, JobSpec, Project, script_of
from depalma.model.options import Option
from depalma.model.software.images import IMAGE_PYTHON
from depalma.model.submission.arrays import indices_of
from depalma.model.submission.cells import is_map, places_in_options
from depalma.model.submission.item_names import has_names
from depalma.model.submission.map_template import REPLACEMENT
from depalma.model.submission.reuse import ALL_FILES
from depalma.model.submission.typed_commands import is_strict, typed_words
from depalma.model.text.id_lists import ids_text

#: These fields say for whom, when and on which hosts a job has run, or concern only functions. A step leaves them out.
LEFT_OUT = frozenset({
    "name", "user", "priority", "tags", "group", "on_host", "labels", "prefer", "resources", "limits", "alternatives",
    "pack", "preempt", "hold", "open", "start_at", "start_within_s", "task_start_within_s", "survive_s", "code_index",
    "share", "readers", "keep", "mail_type", "mail_user", "unreadable_stdin", "host_cwd", "isolate", "no_reuse",
    "option_places",
})  # fmt: skip
#: A step has these in a form of its own, or as files. It has each other option as it is.
TRANSLATED = frozenset({
    "kind", "argv", "line", "shell", "script", "columns", "arguments", "each_file", "count", "first_index", "indices",
    "is_array", "gang", "after", "env", "inputs", "stdin", "data", "project", "image", "outputs", "checkpoint",
    "by", "memory_max_bytes", "warn_before_s",
})  # fmt: skip
PLAIN = [one for one in OPTIONS.values() if one.usage and one.field not in LEFT_OUT | TRANSLATED]
_WRITTEN = TRANSLATED.union(option.field for option in PLAIN)
_UNITS = {
    "size": {"T": 1 << 40, "G": 1 << 30, "M": 1 << 20, "K": 1 << 10},
    "duration": {"d": 86_400, "h": 3600, "m": 60, "s": 1},
}


class StoredStep(Struct, frozen=True, kw_only=True):
    """A job behind a result, as far as a graph's file needs it and the caller may know it."""

    job: int
    name: str = ""
    #: its `portable` specification; None if that is gone or may not be read
    spec: dict[str, Any] | None = None
    withheld: tuple[str, ...] = ()  #: the names of its variables whose values `spec` lacks
    obstacles: tuple[str, ...] = ()  #: why it cannot be a step
    doubts: tuple[str, ...] = ()  #: why its step may give other results


def portable(spec: JobSpec) -> JobSpec:
    """Returns a specification with only what a step can say, and without the paths of its submitter's machine."""
    spec = replace(spec, **{one.field: one.default for one in OPTIONS.values() if one.field not in _WRITTEN})
    # A log on a host is no result, and the step would overwrite it.
    logs = {stream: "" for stream in ("stdout", "stderr") if getattr(spec, stream).startswith("/")}
    own = spec.each_file
    source = DataVersion(own.data.name, own.data.version) if own and own.data else None
    return replace(
        spec,
        **logs,
        project=spec.project and replace(spec.project, origins={}),
        image=spec.image and spec.image.summary(),
        script=replace(script, path="") if (script := script_of(spec)) else False,
        data=tuple(replace(one, made_by=None) for one in spec.data),
        each_file=own and replace(own, local_paths=(), packed_from="", data=source),
        after=tuple(replace(one, job_name="") for one in spec.after),
    )


def obstacles_of(spec: JobSpec, *, has_code_log: bool) -> Iterator[str]:
    """Yields why a job cannot be a step that gives the same results elsewhere."""
    if spec.kind == "function":
        yield "it calls a Python function"
        return
    directory, project, image, script = spec.submit_directory, spec.project, spec.image, script_of(spec)
    if (directory and directory.is_shared is not False) if not spec.cwd else (spec.host_cwd or not image):
        yield "it ran in a directory that the hosts share"
    if spec.reads:
        yield f"it read {', '.join(spec.reads)} on a shared disk"
    if has_code_log and not (project or image):
        yield "it had the code log of its cluster"
    if project and project.interpreter and not image:
        yield f"it ran on {project.interpreter}, a Python that the hosts share"
    if image and any(layer.blob for layer in image.layers):
        yield f"its image {image.reference} was uploaded, and comes from no public registry"
    if spec.script is True or (script and (script.packages or spec.line)) or (spec.shell and not spec.line):
        yield "a graph cannot start its script or shell function in the same way"
    if _has_kept_braces(spec):
        yield "a step would replace braces that the job has kept"
    known = LEFT_OUT | _WRITTEN
    for option in OPTIONS.values():
        if option.field not in known and option.compared != "never" and option.is_used_by(spec):
            yield f"a graph cannot say its {option.field.replace('_', ' ')}"


def doubts_of(spec: JobSpec) -> Iterator[str]:
    """Yields why the step of a job may give other results than the job."""
    if spec.image and spec.image.packages:
        yield f"the versions of {', '.join(spec.image.packages)} on top of its image are not locked"
    if spec.shell == "/bin/sh":
        yield "its line ran in /bin/sh, and a step's runs in Bash"


def _has_kept_braces(spec: JobSpec) -> bool:
    """Returns whether a map has replacement strings that were none for it, as in the jobs of 0.7."""
    words = typed_words(spec) if spec.columns is None and spec.arguments is not None else ()
    in_options = is_map(spec) and not spec.option_places and places_in_options(replace(spec, each_file=None, reads=()))
    return bool(in_options) or any(found[0] != "{}" for word in words for found in REPLACEMENT.finditer(word))


def pairs_by_position(spec: JobSpec, specs: Mapping[int, JobSpec]) -> bool:
    """Returns whether a job has found partners by position, as in 0.7, which a step would find by name."""
    followed = (specs[one.job] for one in spec.after if one.each and not one.by_name and one.job in specs)
    return has_names(spec) and any(map(has_names, followed))


def places_in_variable(spec: JobSpec, name: str) -> tuple[str, ...]:
    """Returns the replacement strings that the tasks of a job get filled in one of its variables."""
    alone = JobSpec(kind="command", env={name: spec.env[name]}, columns=spec.columns)
    return places_in_options(alone) if spec.option_places else ()


def options_of(spec: JobSpec) -> dict[str, Any]:
    """Returns the keys of a step that name neither files nor other steps, with the values that the job has."""
    step: dict[str, Any] = {"command": _line(spec) if spec.line else list(spec.argv)}
    hosts = spec.hosts or 1
    if spec.arguments is None and (spec.count > hosts or spec.first_index or spec.indices or spec.is_array):
        indices = indices_of(spec)[::hosts]
        is_span = isinstance(indices, range) or len(indices) == 1
        step["array"] = f"{indices[0]}-{indices[-1]}" if is_span else ids_text(indices).replace(" ", ",")
    if spec.columns and spec.columns.literal_braces:
        step["literal-braces"] = True
    if spec.gang != spec.hosts:
        step["gang"] = "all" if spec.gang < 0 else spec.gang
    if spec.outputs and not (spec.reuse and spec.outputs == ALL_FILES):
        step["output"] = [_from_start(glob, re.sub(r"[*?[]", r"[\g<0>]", start_of(spec))) for glob in spec.outputs]
    if spec.checkpoint:
        step["checkpoint"] = _from_start(spec.checkpoint, start_of(spec))
    if image := spec.image:
        step["image"] = "@".join(filter(None, (image.reference.partition("@")[0], image.digest)))
        step |= {"with": list(image.packages)} if image.packages else {}
        step |= {"entrypoint": ""} if image.skips_entry_point else {}
    if (python := (spec.image or spec.project or Project()).interpreter) not in ("", IMAGE_PYTHON):
        step["python"] = python
    if from_hub := [one for one in spec.data if one.hub]:
        step["data"] = [
            f"hf://{'datasets/' * (one.repository.kind == 'dataset')}{one.repository.id}@{one.hub and one.hub.commit}"
            f"{one.pattern and '/'}{one.pattern}{one.path and '='}{one.path}"
            for one in from_hub
        ]
    for option in PLAIN:
        if option.is_used_by(spec) and option.keyword != "in_scratch":
            key = option.keyword if option.default is True else option.flags[option.flags[0][1] != "-"][2:]
            step[key] = _value(option, getattr(spec, option.field))
    if spec.memory_max_bytes:
        step["memory"] = f"{step['memory']}..{_value(OPTIONS['memory'], spec.memory_max_bytes)}"
    if spec.warn_before_s:
        step["signal"] += f"@{spec.warn_before_s:.0f}"
    return step


def _line(spec: JobSpec) -> str:
    """Returns a shell line for a graph, where it would end with its first failure even if the job's did not."""
    is_single = not re.search(r"[;|&`(\n]", spec.line)
    return spec.line if is_single or is_strict(spec) else f"set +e +o pipefail; {spec.line}"


def _from_start(path: str, start: str) -> str:
    """Returns a path of the scratch directory as users write it, from the directory in which the task starts."""
    parts, above = path.split("/"), [] if start == "." else start.split("/")
    while above and parts[:1] == above[:1]:
        del parts[0], above[0]
    return "/".join([".."] * len(above) + parts) or "."


def _value(option: Option, value: Any) -> Any:
    """Returns the value of an option as a person writes it, such as `2G` or `15m`."""
    for unit, amount in _UNITS.get(option.kind or "", {}).items():
        if value and value % amount == 0:
            return f"{int(value // amount)}{unit}"
    return list(value) if isinstance(value, tuple) else value
