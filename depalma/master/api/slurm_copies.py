"""Gives the copy of a job the Slurm options, tags and variables of the script that it will run."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from msgspec.structs import replace

from depalma.master.api.problems import Problem
from depalma.master.state.jobs import Job
from depalma.model import JobSpec
from depalma.model.software.images import variables_left_to
from depalma.model.submission.slurm_arrays import ARRAY_TAG, NODES_TAG, TAGGED_OPTIONS
from depalma.model.submission.slurm_scripts import (
    OPTIONS_BY_FIELD,
    array_index,
    array_indices,
    tells_array_index,
    whole_array,
)
from depalma.upgrades.slurm_prologues import fitted_to_prologue, without_stored_variables

#: Begins the tags that the client makes of a script's #SBATCH lines.
_TAG_PREFIX = "slurm-"
_ARRAY_FIELDS = frozenset({"count", "first_index", "indices"})


def fitted_to_slurm(job: Job, copy: JobSpec, asked: Mapping[str, Any]) -> JobSpec:
    """Fits the copy of a job to its Slurm script. `asked` has the caller's changes. Errors: Problem.

    The copy may get a Slurm script anew, get another command, or keep the stored script.
    """
    earlier, has_new_array = job.spec, not _ARRAY_FIELDS.isdisjoint(asked)
    if asked.get("script") and asked.get("slurm_script"):
        copy = _with_new_exports(earlier, without_stored_variables(earlier, copy, asked.get("env", ())), asked)
        copy = _with_inherited_options(job, copy, asked)
        return copy if has_new_array else _with_layout_of(job, copy, has_new_array=False)
    if earlier.slurm_script is None:
        return copy
    if asked.get("script") or not copy.script:  # No task of another command gets the indices that these tags name.
        copy = without_stored_variables(earlier, copy, asked.get("env", ()))
        tags = tuple(tag for tag in copy.tags if not (tag in earlier.tags and tag.startswith((ARRAY_TAG, NODES_TAG))))
        # A plain command keeps the record of the exported variables, which an image overrules.
        return replace(copy, slurm_script=None if copy.script else copy.slurm_script, tags=tags)
    if copy.script is True:
        try:
            copy = fitted_to_prologue(earlier, copy, has_new_array=has_new_array)
        except ValueError as error:
            raise Problem("bad_field", f"{error}, {_give_again(job)}") from None
    else:
        copy = _with_stored_options(job, copy)
    return _without_exports(_with_layout_of(job, copy, has_new_array=has_new_array), asked.get("env", ()))


def _give_again(job: Job) -> str:
    return f"give the script again: `depalmactl submit --like {job.id} SCRIPT`"


def _with_stored_options(job: Job, copy: JobSpec) -> JobSpec:
    """Returns a copy that keeps the job's script. It refuses changes that only a client can work out."""
    earlier, slurm = job.spec, copy.slurm_script
    if slurm is None:
        return copy
    if slurm.nodes > 1 and copy.hosts != slurm.nodes:
        why = f"the Slurm script of job {job.id} asks for {slurm.nodes} nodes"
        raise Problem("bad_field", f"{why}; to change that, edit its #SBATCH lines and {_give_again(job)}")
    if (copy.image or earlier.image) and not (copy.image and earlier.image and copy.cwd == earlier.cwd):
        why = f"the paths that the Slurm script of job {job.id} reaches from an image were chosen at its submission"
        raise Problem("bad_field", f"{why}; to change the image or the directory, {_give_again(job)}")
    if copy.group != earlier.group:
        slurm = replace(slurm, options={name: value for name, value in slurm.options.items() if name != "partition"})
    return replace(copy, slurm_script=slurm)


def _with_layout_of(job: Job, copy: JobSpec, *, has_new_array: bool) -> JobSpec:
    """Returns a copy with the tags for its nodes and indices. If it has only some tasks, it is told the whole array.

    Tasks often take their share of the work by the size of the array, and must take the same one again.
    """
    earlier, slurm = job.spec, copy.slurm_script
    if slurm is None or earlier.slurm_script is None:
        return copy
    tags = [tag for tag in copy.tags if not tag.startswith(ARRAY_TAG)]
    tags += [tag for tag in earlier.tags if tag.startswith(NODES_TAG) and tag not in tags]
    of_array = [] if has_new_array else [tag for tag in earlier.tags if tag.startswith(ARRAY_TAG)]
    if not has_new_array and copy.count < earlier.count and not copy.indices and (of_array or earlier.hosts):
        of_array = [f"{ARRAY_TAG}{array_index(earlier, copy.first_index)}"]  # It is the copy of one task.
    copy = replace(copy, tags=(*tags, *of_array))
    if copy.script is True or not tells_array_index(earlier):
        return copy
    known, wanted = array_indices(earlier), array_indices(copy)
    if isinstance(known, range) and isinstance(wanted, range):  # These may have millions of indices.
        wanted = (*wanted[:2], wanted[-1])
    is_part = all(map((known if isinstance(known, range) else set(known)).__contains__, wanted))
    return replace(copy, slurm_script=replace(slurm, part_of=whole_array(earlier) if is_part else None))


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


def _with_inherited_options(job: Job, copy: JobSpec, asked: Mapping[str, Any]) -> JobSpec:
    """Gives a Slurm script that is named again the options behind the resources that it inherits, and the user's tags.

    The client does not know what the copy inherits. Errors: Problem.
    """
    earlier, before, slurm = job.spec, job.spec.slurm_script, copy.slurm_script
    assert slurm is not None
    if before is not None:
        if "hosts" not in asked and any(tag.startswith(NODES_TAG) for tag in earlier.tags):
            why = f"job {job.id} has {earlier.hosts} nodes, which this Slurm script does not state"
            raise Problem("bad_field", f"{why}; add the copy's --nodes to its #SBATCH lines, or submit it as a new job")
        inherited = [field for field in ("cpus", "gpus", "group") if field not in asked and slurm.nodes == before.nodes]
        inherited = [field for field in inherited if slurm.options.keys().isdisjoint(OPTIONS_BY_FIELD[field])]
        names = [name for field in inherited for name in OPTIONS_BY_FIELD[field] if name in before.options]
        slurm = replace(slurm, options={name: before.options[name] for name in names} | slurm.options)
        if "cpus" in inherited:
            slurm = replace(slurm, tasks=before.tasks, cpus_per_task=before.cpus_per_task, cpus=before.cpus)
        if "gpus" in inherited:
            slurm = replace(slurm, gpus=before.gpus)
        tasks = earlier.env.get("SLURM_NTASKS", "1") if earlier.script is True else str(before.tasks)
        states_tasks = any(name.startswith("ntasks") for name in slurm.options)
        had_tasks = earlier.script is True or any(name.startswith("ntasks") for name in before.options)
        if had_tasks and tasks != "1" and not states_tasks:  # `sbatch -n` may have stated them.
            why = f"job {job.id} has --ntasks={tasks}, which this Slurm script does not state"
            raise Problem("bad_field", f"{why}; add the number of the copy's tasks to its #SBATCH lines")
    tags = copy.tags
    options = {tag.partition(":")[0] for tag in tags}.intersection(TAGGED_OPTIONS)
    of_script = (_TAG_PREFIX, *(f"{option}:" for option in options))
    if all(tag.startswith(of_script) for tag in tags):
        tags = (*(tag for tag in earlier.tags if not tag.startswith(of_script)), *tags)
    return replace(copy, slurm_script=slurm, tags=tags)
