"""Keeps the copy of a Slurm job consistent with the prologue of its script (ctl/slurm/prologue.py).

The client writes the array, the nodes and more into the prologue, which is stored with the script. So the prologue
changes only when the script is named again.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from depalma.api.problems import Problem
from depalma.model import JobSpec
from depalma.model.arrays import indices_of
from depalma.model.images import variables_left_to
from depalma.model.slurm_arrays import ARRAY_TAG, NODES_TAG, TAGGED_OPTIONS
from depalma.state.jobs import Job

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
#: The options that Slurm's variables and output files depend on, by their fields.
_DESCRIBED = {
    "cpus": "--cpus", "memory_bytes": "--memory", "gpus": "--gpus", "timeout_s": "--timeout", "group": "--group",
    "cwd": "--cwd", "stdin": "--stdin", "stdout": "--stdout", "stderr": "--stderr",
}  # fmt: skip


def fitted_to_prologue(job: Job, copy: JobSpec, asked: Mapping[str, Any]) -> tuple[JobSpec, str]:
    """Fits the Slurm tags and variables of a job's copy to the script that it will run. Returns it, and any warning.

    `asked` has the caller's changes. The copy may get a Slurm script anew, get another command, or keep the stored
    script. In the last case its array and nodes cannot change, since they are written into the script's prologue.

    Errors: Problem.
    """
    earlier, has_new_array = job.spec, not _ARRAY_FIELDS.isdisjoint(asked)
    if asked.get("script") and asked.get("slurm_script"):
        if not has_new_array and _is_array(earlier) and earlier.arguments is None:
            why = f"this Slurm script does not state the array or the nodes of job {job.id}"
            raise Problem("bad_field", f"{why}; add them to it, or give --like {job.id} with --array or --hosts")
        copy = _with_inherited_options(earlier, copy, asked)
        return copy, _warning_of_fewer_tasks(job, copy)
    if earlier.slurm_script is None:
        return copy, ""

    layout = [tag for tag in earlier.tags if tag.startswith((ARRAY_TAG, NODES_TAG))]
    if asked.get("script") or not copy.script:  # Without the prologue, no task gets the indices that these tags name.
        if "inputs" in asked:  # They replace the Slurm script.
            env = {name: value for name, value in copy.env.items() if name != _SIGN_OF_SLURM}
            copy = replace(copy, slurm_script=None, env=env)
        return replace(copy, tags=tuple(tag for tag in copy.tags if tag not in layout)), ""
    if copy.hosts != earlier.hosts or (has_new_array and (layout or not _is_part_of(earlier, copy))):
        why = f"the Slurm script of job {job.id} was stored with its array and its nodes"
        raise Problem("bad_field", f"{why}; for others, name the script again, with any files of --input")
    tags = (*copy.tags, *(tag for tag in layout if tag not in copy.tags))
    is_one_of_array = layout and not earlier.indices and copy.count == (copy.hosts or 1) < earlier.count
    if is_one_of_array and (index := job.array_index(copy.first_index)) is not None:
        tags = (*(tag for tag in tags if not tag.startswith(ARRAY_TAG)), f"{ARRAY_TAG}{index}")
    return replace(copy, tags=tags), _warning(earlier, copy)


def fitted_to_image(earlier: JobSpec, copy: JobSpec, asked: Mapping[str, Any]) -> tuple[JobSpec, str]:
    """Applies the rules of Pyxis to the copy of a Slurm job that gets another image. Returns it, and any warning.

    The image's variables win over inherited ones, and its entry point runs only if that of the earlier job did.
    """
    if earlier.slurm_script is None or "image" not in asked:
        return copy, ""
    image, warnings = copy.image, []
    keeps_script = copy.script and not asked.get("script")
    if keeps_script and (image is None) != (earlier.image is None):
        warnings.append(
            f"the Slurm script was stored for a job {'without' if image else 'with'} an image, so its PATH may lead "
            "to other programs, and its output files may be lost, unless you name the script again"
        )
    if image is not None:
        if keeps_script:
            image = replace(image, skips_entry_point=earlier.image is None or earlier.image.skips_entry_point)
        # A variable that has overruled the earlier image was named on purpose.
        named = {*asked.get("env", ()), *(variables_left_to(earlier.image) if earlier.image else ())}
        dropped = (variables_left_to(image) & copy.env.keys()) - named
        if dropped:
            warnings.append(f"in this image the copy does not inherit {', '.join(sorted(dropped))}; --env sets them")
        if not image.platforms:
            warnings.append("the image has not been read yet, so inherited variables may overrule its own")
        copy = replace(copy, image=image, env={name: value for name, value in copy.env.items() if name not in dropped})
    return copy, "; ".join(warnings)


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


def _warning_of_fewer_tasks(job: Job, copy: JobSpec) -> str:
    """Returns a warning if the copy loses the earlier job's `--ntasks`.

    The number may have come from `sbatch -n`, so even a copy with an unchanged script can lose it.
    """
    tasks = job.spec.env.get("SLURM_NTASKS", "1")
    if tasks == "1" or "SLURM_NTASKS" in copy.env:
        return ""
    return f"this copy does not inherit --ntasks={tasks} from job {job.id}; to keep that, add it to the #SBATCH lines"


def _warning(earlier: JobSpec, copy: JobSpec) -> str:
    """Returns a warning if the copy changes options that the stored Slurm script will not learn of."""
    changed = [option for field, option in _DESCRIBED.items() if getattr(copy, field) != getattr(earlier, field)]
    if not changed:
        return ""
    return (
        f"the Slurm script does not learn of the new {' and '.join(changed)}: its SLURM_ variables and the files of "
        "its #SBATCH lines stay as they were, unless you name the script again"
    )
