"""Copies of Slurm jobs from 0.7 and before, whose client wrote the prologue and stored it among the inputs. [pure]

That prologue and the job's variables state its array, its nodes and more. They change only with a new script.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from msgspec.structs import replace

from depalma.model.jobs import JobSpec
from depalma.model.submission.arrays import indices_of

#: The variables that the client stored, and that hosts work out today.
_STORED_VARIABLES = re.compile(
    r"SLURM_(JOB_(NAME|PARTITION|CPUS_PER_NODE)|(TASKS|NTASKS|CPUS|GPUS|MEM|TRES)_(PER|ON)_\w+|NTASKS|NPROCS|GPUS"
    r"|DEPALMA_(NTASKS|LIMIT_S))"
)
#: The options that the prologue depends on, by their fields.
_STORED_OPTIONS = {
    "cpus": "--cpus", "gpus": "--gpus", "cwd": "--cwd", "stdin": "--stdin", "stdout": "--stdout", "stderr": "--stderr",
    "hosts": "--hosts",
}  # fmt: skip


def without_stored_variables(earlier: JobSpec, copy: JobSpec, stated: Collection[str]) -> JobSpec:
    """Returns the copy of a job without the variables of its stored prologue, but with the `stated` ones."""
    if earlier.script is not True or earlier.slurm_script is None:
        return copy
    env = {name: value for name, value in copy.env.items() if name in stated or not _STORED_VARIABLES.fullmatch(name)}
    return replace(copy, env=env)


def fitted_to_prologue(earlier: JobSpec, copy: JobSpec, *, has_new_array: bool) -> JobSpec:
    """Returns a copy whose variables tell it of its own time, memory and group.

    Errors: ValueError, with the beginning of a sentence that names the changes which need a new script.
    """
    changed = [option for field, option in _STORED_OPTIONS.items() if getattr(copy, field) != getattr(earlier, field)]
    changed += ["--image"] if (copy.image is None) != (earlier.image is None) else []
    changed += ["--array"] if has_new_array and not _is_part_of(earlier, copy) else []
    if changed:
        raise ValueError(f"to change {' and '.join(changed)} of this Slurm job")
    env = dict(copy.env)
    if copy.timeout_s != earlier.timeout_s:
        env["SLURM_DEPALMA_LIMIT_S"] = str(int(copy.timeout_s))
    if copy.group != earlier.group:
        env["SLURM_JOB_PARTITION"] = copy.group or "all"
    if copy.memory_bytes != earlier.memory_bytes:
        env = {name: value for name, value in env.items() if not name.startswith("SLURM_MEM_PER_")}
        env |= {"SLURM_MEM_PER_NODE": str(copy.memory_bytes >> 20)} if copy.memory_bytes else {}
    return replace(copy, env=env)


def _is_part_of(earlier: JobSpec, copy: JobSpec) -> bool:
    """Returns whether the earlier job is an array that has all the copy's indices, and none in its tags."""
    known, wanted = set(earlier.indices) or indices_of(earlier), indices_of(copy)
    if known == range(1) or any(tag.startswith(("slurm-array:", "slurm-nodes:")) for tag in earlier.tags):
        return False
    if not (earlier.indices or copy.indices):
        wanted = (*wanted[:1], *wanted[-1:])  # These ranges may have millions of indices.
    return copy.count <= earlier.count and all(index in known for index in wanted)
