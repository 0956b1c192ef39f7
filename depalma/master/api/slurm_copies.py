"""Keeps the copy of a Slurm job consistent with the prologue of its script (ctl/slurm/prologue.py).

The client writes the array, the nodes and more into the prologue, which is stored with the script. So the prologue
changes only when the script is named again.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from msgspec.structs import replace

from depalma.master.api.problems import Problem
from depalma.master.state.jobs import Job
from depalma.model import JobSpec
from depalma.model.software.images import variables_left_to
from depalma.model.submission.arrays import indices_of
from depalma.model.submission.slurm_arrays import ARRAY_TAG, NODES_TAG, TAGGED_OPTIONS
from depalma.model.submission.slurm_scripts import LIMIT_S

#: By this variable, the launcher of images knows the task of a Slurm script.
_SIGN_OF_SLURM = "SLURM_TASKS_PER_NODE"
#: Begins the tags that the client makes of a script's #SBATCH lines.
_TAG_PREFIX = "slurm-"
_CPUS_OF_NODES = ("SLURM_CPUS_ON_NODE", "SLURM_JOB_CPUS_PER_NODE")
_TASKS = ("SLURM_NTASKS", "SLURM_NPROCS", "SLURM_NTASKS_PER_NODE", "SLURM_DEPALMA_NTASKS")
#: The variables that a copy does not inherit once it states this field or variable anew.
_OUTDATED_BY = {
    "cpus": (*_TASKS, "SLURM_CPUS_PER_TASK"),
    "SLURM_NTASKS": _TASKS,
    "memory_bytes": ("SLURM_MEM_PER_NODE", "SLURM_MEM_PER_CPU", "SLURM_MEM_PER_GPU"),
}
_ARRAY_FIELDS = frozenset({"count", "first_index", "indices"})
#: The options that the prologue and the layout of Slurm's tasks depend on, by their fields.
_STORED = {
    "cpus": "--cpus", "gpus": "--gpus", "cwd": "--cwd", "stdin": "--stdin", "stdout": "--stdout", "stderr": "--stderr",
}  # fmt: skip
_NAME_IT_AGAIN = "name the script again, with any files of --input"


def fitted_to_prologue(job: Job, copy: JobSpec, asked: Mapping[str, Any]) -> JobSpec:
    """Fits the Slurm tags and variables of a job's copy to the script that it will run.

    `asked` has the caller's changes. The copy may get a Slurm script anew, get another command, or keep the stored
    script. In the last case what is written into the script's prologue cannot change, such as its array.

    Errors: Problem.
    """
    earlier, has_new_array = job.spec, not _ARRAY_FIELDS.isdisjoint(asked)
    if asked.get("script") and asked.get("slurm_script"):
        if not has_new_array and _is_array(earlier) and earlier.arguments is None:
            why = f"this Slurm script does not state the array or the nodes of job {job.id}"
            raise Problem("bad_field", f"{why}; add them to it, or give --like {job.id} with --array or --hosts")
        copy = _with_inherited_options(earlier, _with_new_exports(earlier, copy, asked), asked)
        if (tasks := earlier.env.get("SLURM_NTASKS", "1")) != "1" and "SLURM_NTASKS" not in copy.env:
            why = f"job {job.id} has --ntasks={tasks}, which this Slurm script does not state"  # `sbatch -n` may have.
            raise Problem("bad_field", f"{why}; add the number of the copy's tasks to its #SBATCH lines")
        return copy
    if earlier.slurm_script is None:
        return copy

    layout = [tag for tag in earlier.tags if tag.startswith((ARRAY_TAG, NODES_TAG))]
    if asked.get("script") or not copy.script:  # Without the prologue, no task gets the indices that these tags name.
        if "inputs" in asked:  # They replace the Slurm script.
            env = {name: value for name, value in copy.env.items() if name != _SIGN_OF_SLURM}
            copy = replace(copy, slurm_script=None, env=env)
        return replace(copy, tags=tuple(tag for tag in copy.tags if tag not in layout))
    if copy.hosts != earlier.hosts or (has_new_array and (layout or not _is_part_of(earlier, copy))):
        why = f"the Slurm script of job {job.id} was stored with its array and its nodes"
        raise Problem("bad_field", f"{why}; for others, {_NAME_IT_AGAIN}")
    changed = [option for field, option in _STORED.items() if getattr(copy, field) != getattr(earlier, field)]
    if changed := changed + (["--image"] if (copy.image is None) != (earlier.image is None) else []):
        why = f"the Slurm script of job {job.id} was stored with its {' and '.join(changed)}"
        raise Problem("bad_field", f"{why}; for others, {_NAME_IT_AGAIN}")
    tags = (*copy.tags, *(tag for tag in layout if tag not in copy.tags))
    is_one_of_array = layout and not earlier.indices and copy.count == (copy.hosts or 1) < earlier.count
    if is_one_of_array and (index := job.array_index(copy.first_index)) is not None:
        tags = (*(tag for tag in tags if not tag.startswith(ARRAY_TAG)), f"{ARRAY_TAG}{index}")
    return _without_exports(replace(copy, tags=tags, env=_with_new_limits(earlier, copy)), asked.get("env", ()))


def fitted_to_image(earlier: JobSpec, copy: JobSpec, asked: Mapping[str, Any]) -> JobSpec:
    """Applies the rules of Pyxis to the copy of a Slurm job in an image. Errors: Problem.

    The image's variables win over exported ones, and its entry point runs only if that of the earlier job did.
    """
    image, script = copy.image, copy.slurm_script
    if image is None or script is None:
        return copy
    if "image" in asked and copy.script and not asked.get("script"):
        if script.exported and not image.platforms:
            raise Problem("bad_field", "the variables of this image are not known yet; submit the copy with depalmactl")
        image = replace(image, skips_entry_point=earlier.image is None or earlier.image.skips_entry_point)
    dropped = variables_left_to(image).intersection(script.exported)
    env = {name: value for name, value in copy.env.items() if name not in dropped}
    return _without_exports(replace(copy, image=image, env=env), dropped)


def _without_exports(spec: JobSpec, names: Collection[str]) -> JobSpec:
    """Returns a Slurm job in which these variables no longer count as exported."""
    assert spec.slurm_script is not None
    exported = tuple(name for name in spec.slurm_script.exported if name not in names)
    return replace(spec, slurm_script=replace(spec.slurm_script, exported=exported))


def _with_new_exports(earlier: JobSpec, copy: JobSpec, asked: Mapping[str, Any]) -> JobSpec:
    """Gives a script that is named again the exported variables of now, and of the earlier job only the named ones."""
    assert copy.slurm_script is not None
    outdated = set(earlier.slurm_script.exported if earlier.slurm_script else ())
    named = {name: earlier.env[name] for name in (earlier.env.keys() - outdated) & set(copy.slurm_script.exported)}
    outdated.difference_update(asked.get("env", ()))
    env = {name: value for name, value in copy.env.items() if name not in outdated}
    return _without_exports(replace(copy, env=env | named), named)


def _with_new_limits(earlier: JobSpec, copy: JobSpec) -> dict[str, str]:
    """Returns the variables of a copy with a stored script, which tell it of its own time, memory and group."""
    env = dict(copy.env)
    if copy.timeout_s != earlier.timeout_s:
        env[LIMIT_S] = str(int(copy.timeout_s))
    if copy.group != earlier.group:
        env["SLURM_JOB_PARTITION"] = copy.group or "all"
    if copy.memory_bytes != earlier.memory_bytes:
        env = {name: value for name, value in env.items() if name not in _OUTDATED_BY["memory_bytes"]}
        env |= {"SLURM_MEM_PER_NODE": str(copy.memory_bytes >> 20)} if copy.memory_bytes else {}
    return env


def _with_inherited_options(earlier: JobSpec, copy: JobSpec, asked: Mapping[str, Any]) -> JobSpec:
    """Corrects the variables and tags of a copy whose Slurm script is named again.

    The client makes them as for a new job, and does not know what the copy inherits. Inherited variables that the new
    options contradict are dropped, and the earlier job's own tags are kept.
    """
    stated = {*asked, *asked.get("env", ())}
    outdated = {name for cause in stated for name in _OUTDATED_BY.get(cause, ())} - stated
    env, tags = {name: value for name, value in copy.env.items() if name not in outdated}, copy.tags
    if "cpus" not in asked and copy.hosts == earlier.hosts:
        env |= {name: earlier.env[name] for name in _CPUS_OF_NODES if name in earlier.env}
    options = {tag.partition(":")[0] for tag in tags}.intersection(TAGGED_OPTIONS)
    of_script = (_TAG_PREFIX, *(f"{option}:" for option in options))
    if all(tag.startswith(of_script) for tag in tags):
        tags = (*(tag for tag in earlier.tags if not tag.startswith(of_script)), *tags)
    if "timeout_s" not in asked:
        env[LIMIT_S] = str(int(copy.timeout_s))
    return replace(copy, env=env, tags=tags)


def _is_array(spec: JobSpec) -> bool:
    """Returns whether a job has any array indices other than the single index 0."""
    return indices_of(spec) != range(1)


def _is_part_of(earlier: JobSpec, copy: JobSpec) -> bool:
    """Returns whether the earlier job is an array that has all the indices of the copy."""
    known = set(earlier.indices) or indices_of(earlier)
    if not _is_array(earlier) or copy.count > earlier.count:
        return False
    wanted = indices_of(copy)
    if not (earlier.indices or copy.indices):
        wanted = (*wanted[:1], *wanted[-1:])  # These ranges may have millions of indices.
    return all(index in known for index in wanted)
