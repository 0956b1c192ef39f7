"""What Slurm would tell the script of a job: its variables, its array, and where its file was. [pure]

All of it follows from the job's fields, so it stays true when a job is changed or copied.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import ceil
from pathlib import PurePosixPath
from shlex import join, quote

from depalma.model.data.job_paths import HostFile, SlurmArray, SlurmScript
from depalma.model.data.task_parts import is_array, task_directories
from depalma.model.jobs import JobSpec, fixed_gpus
from depalma.model.software.images import outside_prefix
from depalma.model.submission.arrays import indices_of
from depalma.model.submission.reuse import hides_position
from depalma.model.submission.slurm_arrays import tagged_indices
from depalma.model.submission.slurm_layout import counts_text, spread

#: Of a task: the `path` of its job's `SlurmScript`.
SCRIPT_PATH = "SLURM_DEPALMA_SCRIPT"
#: Of a task: its time limit in whole seconds, or 0. Its prologue works out SLURM_JOB_END_TIME from it.
LIMIT_S = "SLURM_DEPALMA_LIMIT_S"
DEFAULT_PARTITION = "all"
LOAD_FUNCTIONS = '. "$DEPALMA_SCRATCH/.depalma/slurm/job.sh"'
#: The options of `sbatch` that `SlurmScript.options` holds, by the field of the job that they have set.
OPTIONS_BY_FIELD = {
    "cpus": ("ntasks", "ntasks-per-node", "ntasks-per-gpu", "cpus-per-task", "tres-per-task"),
    "gpus": ("gpus", "gpus-per-node", "gpus-per-task", "gpus-per-socket"),
    "group": ("partition",),
    "stdin": ("input",),
    "stdout": ("output", "open-mode"),
    "stderr": ("error",),
    "cwd": ("container-workdir",),
}


def script_path(script: SlurmScript) -> str:
    """Returns the absolute path of a script; empty if it was no file."""
    return script.path and str(PurePosixPath(script.submit_dir, script.path))


def own_script(environ: Mapping[str, str]) -> SlurmScript:
    """Returns where the script of the task with this environment is on its host."""
    return SlurmScript(environ.get(SCRIPT_PATH, ""), environ.get("SLURM_SUBMIT_DIR", ""))


def tells_array_index(spec: JobSpec) -> bool:
    """Returns whether the tasks of a job have SLURM_ARRAY_TASK_ID."""
    has_indices = is_array(spec) or spec.count > (spec.hosts or 1)
    return spec.kind == "command" and has_indices and not hides_position(spec)


def array_index(spec: JobSpec, task: int) -> int:
    """Returns the SLURM_ARRAY_TASK_ID of a task. The tags of a Slurm script have its gaps and its nodes."""
    if spec.indices or spec.slurm_script is None:
        return spec.indices[task] if spec.indices else task
    tasks = range(spec.first_index, spec.first_index + spec.count)
    return int(task_directories(tasks, (), spec.tags)(task).partition("/")[0])


def array_indices(spec: JobSpec) -> Sequence[int]:
    """Returns the indices of the array of a Slurm script, in ascending order."""
    if spec.indices:
        return sorted(set(spec.indices))
    count = max(1, spec.count // (spec.slurm_script.nodes if spec.slurm_script else 1))
    return tagged_indices(spec.tags, count) or indices_of(spec)[:count] or range(1)


def whole_array(spec: JobSpec) -> SlurmArray:
    """Returns the array that a Slurm script is told of. The copy of some tasks is told of all."""
    if spec.slurm_script and spec.slurm_script.part_of:
        return spec.slurm_script.part_of
    indices = array_indices(spec)
    return SlurmArray(len(indices), indices[0], indices[-1], indices.step if isinstance(indices, range) else 1)


def job_variables(spec: JobSpec) -> dict[str, str]:
    """Returns the variables that tell a Slurm script of its job and its resources, unless the user has set them."""
    slurm = spec.slurm_script
    assert slurm is not None
    partition = slurm.options.get("partition", "")
    is_in_group = not partition or spec.group in partition.split(",")  # Of several, the job has got this one.
    found: dict[str, object] = {
        "job-name": spec.name,
        "job-partition": (spec.group or DEFAULT_PARTITION) if is_in_group else partition,
        **_of_cpus(spec, slurm),
        **_of_gpus(spec, slurm),
        **_of_memory(spec, slurm),
    }
    if tells_array_index(spec) and spec.each_file is None and not spec.open:  # Others do not know all their tasks.
        array = whole_array(spec)
        bounds = {"count": array.count, "min": array.first, "max": array.last, "step": array.step}
        found |= {f"array-task-{name}": number for name, number in bounds.items()}
    named = named_as_variables(found) | {LIMIT_S: str(int(spec.timeout_s))}
    return {name: value for name, value in named.items() if name not in spec.env or name in slurm.exported}


def named_as_variables(values: Mapping[str, object]) -> dict[str, str]:
    """Returns values under names such as SLURM_JOB_NAME, for `job-name`."""
    return {f"SLURM_{name.upper().replace('-', '_')}": str(value) for name, value in values.items()}


def _of_cpus(spec: JobSpec, slurm: SlurmScript) -> dict[str, object]:
    """Returns the variables about CPUs and Slurm's tasks."""
    cpus, options, tasks_by_node = ceil(spec.cpus), slurm.options, spread(slurm.tasks, slurm.nodes)
    found: dict[str, object] = {
        "tasks-per-node": counts_text(tasks_by_node),
        "cpus-on-node": cpus,
        "job-cpus-per-node": counts_text([cpus] * slurm.nodes),
        **{name: options[name] for name in ("ntasks-per-gpu", "tres-per-task") if name in options},
    }
    has_own_cpus = cpus != slurm.cpus  # by our option --cpus
    cpus_of_task = 1
    if has_own_cpus or "cpus-per-task" in options or "cpu" in options.get("tres-per-task", ""):
        cpus_of_task = max(1, cpus // max(1, tasks_by_node[0])) if has_own_cpus else slurm.cpus_per_task
        found["cpus-per-task"] = cpus_of_task
    # Slurm sets these only on request. Lightning takes SLURM_NTASKS to mean that srun starts its processes.
    if options.keys() & {"ntasks", "ntasks-per-node", "ntasks-per-gpu"}:
        found["ntasks"] = found["nprocs"] = slurm.tasks
    elif not has_own_cpus and cpus // cpus_of_task > tasks_by_node[0]:
        # Slurm counts a task for each CPU then, and `mpirun` starts so many, but `srun` only one on each node.
        found["tasks-per-node"] = counts_text([cpus // cpus_of_task] * slurm.nodes)
        found["depalma-ntasks"] = slurm.tasks
    if "ntasks-per-node" in options:
        found["ntasks-per-node"] = tasks_by_node[0]
    return found


def _of_gpus(spec: JobSpec, slurm: SlurmScript) -> dict[str, object]:
    """Returns the variables about GPUs. They repeat the script's options, unless our --gpus has overruled these."""
    gpus = ceil(fixed_gpus(spec))
    found: dict[str, object] = {name: slurm.options[name] for name in OPTIONS_BY_FIELD["gpus"] if name in slurm.options}
    if gpus != slurm.gpus:
        tasks_of_node = ceil(slurm.tasks / slurm.nodes)
        true = {"gpus": gpus * slurm.nodes, "gpus-per-node": gpus, "gpus-per-task": gpus // tasks_of_node}
        found = {name: true[name] for name in found if true.get(name)}
    return found | ({"gpus-on-node": gpus} if gpus else {})


def _of_memory(spec: JobSpec, slurm: SlurmScript) -> dict[str, object]:
    """Returns the variable about memory: that of the script's option, for as long as it adds up to the job's memory."""
    for name, size_bytes, count in (
        ("mem-per-cpu", slurm.memory_per_cpu_bytes, spec.cpus),
        ("mem-per-gpu", slurm.memory_per_gpu_bytes, spec.gpus),
    ):
        if size_bytes and int(size_bytes * count) >> 20 == spec.memory_bytes >> 20:
            return {name: size_bytes >> 20}
    return {"mem-per-node": spec.memory_bytes >> 20} if spec.memory_bytes else {}


def stream_word(option: str, pattern: str, file: HostFile | None) -> str:
    """Returns a shell word that expands to the pattern of --input, --output or --error.

    `file` is where a task in an image finds it on the host, if it has to leave the image for it.
    """
    if file is None:
        return quote(pattern)
    path = PurePosixPath(pattern)
    if option == "input" and path.is_absolute():
        substitute = quote(pattern)  # The image may have it.
    else:
        substitute = '"$DEPALMA_SCRATCH"/' + quote(path.name if path.is_absolute() or ".." in path.parts else pattern)
    arguments = option, outside_prefix(file.directory), file.directory, file.pattern
    return f'"$(host_file {join(arguments)} {substitute})"'
