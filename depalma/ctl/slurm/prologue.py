"""What precedes a Slurm script on its host: its variables, its output files, its signal before the time limit."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Iterator, Mapping, Sequence
from math import ceil
from shlex import quote
from typing import Any, NamedTuple

from depalma.client.connecting.login import login_name
from depalma.common.files import whole_files
from depalma.ctl.slurm import task_ids
from depalma.ctl.slurm.lab import DEFAULT_PARTITION
from depalma.ctl.slurm.notation import Array, parse_memory
from depalma.ctl.slurm.options import STREAM_OPTIONS, export_entries
from depalma.ctl.slurm.outside_image import start_of, stream_word, submit_directory_lines
from depalma.ctl.slurm.steps.layout import counts_text, spread
from depalma.ctl.slurm.translation import Translation
from depalma.model.attempts.set_variables import users_variables
from depalma.model.software.images import Image, variables_left_to
from depalma.model.submission.slurm_scripts import LIMIT_S
from depalma.model.text import saved_text

#: Variables about the submitter's session, which would be wrong on the host, and the cluster's secrets.
_NOT_EXPORTED = re.compile(
    r"(DEPALMA_|SLURMD_|SSH_|XDG_|DBUS_|BASH_FUNC_).*|HOME|USER|LOGNAME|HOSTNAME|TMPDIR|PWD|OLDPWD|SHLVL|_"
    r"|DISPLAY|XAUTHORITY|KRB5CCNAME|SLURM_(CONF|JWT|CPUS_PER_TASK)|(CUDA|ROCR|HIP)_VISIBLE_DEVICES"
)
#: What `--hosts` tells each member. Programs would believe these rather than Slurm's ranks.
_OF_MEMBERS = (
    "RANK", "WORLD_SIZE", "NODE_RANK", "LOCAL_RANK", "LOCAL_WORLD_SIZE", "PET_NNODES", "PET_NODE_RANK",
    "PET_NPROC_PER_NODE", "PET_MASTER_ADDR", "PET_MASTER_PORT",
)  # fmt: skip
#: With these, bash finds on_host/mpirun.sh even after `module load` or `conda activate` has changed PATH.
MPIRUN_FUNCTIONS = tuple(
    f'BASH_FUNC_{name}%%=() {{ PATH="$DEPALMA_SCRATCH/.depalma/steps/bin:$PATH" command {name} "$@"; }}'
    for name in ("mpirun", "mpiexec")
)
_PROGRAMS = "$DEPALMA_SCRATCH/.depalma/slurm"
#: With these, a login shell finds the job's programs, and not a real Slurm's, whatever /etc/profile does to PATH.
SLURM_FUNCTIONS = tuple(
    f'BASH_FUNC_{name}%%=() {{ PATH="{_PROGRAMS}/${{_d_variant-}}:{_PROGRAMS}:$PATH" command {name} "$@"; }}'
    for name in ("srun", "scontrol", "scancel")
)
LOAD_FUNCTIONS = '. "$DEPALMA_SCRATCH/.depalma/slurm/job.sh"'
#: Defines `EXEC` of model/attempts/shell_variables.py.
LOAD_EXEC = '. "$DEPALMA_SCRATCH/.depalma/slurm/exec.sh"'
_OF_THE_JOB = ("partition", "account", "qos", "reservation", "dependency", "licenses")
_AS_GIVEN = (
    "gpus", "gpus-per-node", "gpus-per-task", "gpus-per-socket", "cpus-per-gpu", "ntasks-per-gpu", "ntasks-per-core",
    "ntasks-per-socket", "threads-per-core", "distribution", "tres-per-task", "open-mode",
)  # fmt: skip


class Exported(NamedTuple):
    """The variables that a Slurm script takes from its submitter."""

    named: dict[str, str]  #: by --export, --export-file or --container-env
    others: dict[str, str]  #: by `ALL`, which is the default


def exported(values: Mapping[str, str], environ: Mapping[str, str], image: Image | None = None) -> Exported:
    """Returns the variables that Slurm's options ask for. Errors: OSError, BadText.

    As in Slurm, `ALL` wins over the values before it. As with Pyxis, an image wins over variables that are not named.
    """
    entries = export_entries(values.get("export") or ("" if "export-file" in values else "ALL"))
    if file := values.get("export-file"):
        data = whole_files.read(f"/dev/fd/{file}" if file.isdecimal() else file)
        entries += [saved_text.decode(entry, file) for entry in data.split(b"\0") if entry]
    if image is not None:
        entries = [*values.get("container-env", "").split(","), *entries]
    named: dict[str, str] = {}
    others: dict[str, str] = {}
    for entry in entries:
        name, equals, value = entry.partition("=")
        if entry.upper() == "ALL":
            others = _of_user(environ)
            named = {name: others.get(name, value) for name, value in named.items()}
        elif equals or name in environ:
            named[name] = value if equals else environ[name]
    left_out = {*named, *(variables_left_to(image) if image else ())}
    return Exported(named, {name: value for name, value in others.items() if name not in left_out})


def _of_user(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that `ALL` means. Within a job of a real Slurm, its variables describe that job."""
    of_job = ("SLURM_",) if "SLURM_JOB_ID" in environ else ()
    return {
        name: value
        for name, value in users_variables(environ).items()
        if not (_NOT_EXPORTED.fullmatch(name) or name.startswith(of_job))
    }


def variables(slurm: Translation, spec: Mapping[str, Any]) -> dict[str, str]:
    """Returns those of Slurm's variables that all tasks of the job share."""
    cpus, values = ceil(spec.get("cpus", 1)), slurm.values
    tasks_by_node = spread(slurm.tasks, slurm.nodes)
    found: dict[str, object] = {
        "job-name": spec["name"],
        "job-partition": spec.get("group", DEFAULT_PARTITION),
        "job-qos": "normal",
        "cluster-name": slurm.cluster,
        "submit-dir": os.getcwd(),
        "submit-host": socket.gethostname(),
        "tasks-per-node": counts_text(tasks_by_node),
        "cpus-on-node": cpus,
        "job-cpus-per-node": counts_text([cpus] * slurm.nodes),
        **{f"job-{name}": values[name] for name in _OF_THE_JOB if name in values},
        **{name: values[name] for name in _AS_GIVEN if name in values},
        **{name: parse_memory(values[name]) >> 20 for name in ("mem-per-cpu", "mem-per-gpu") if name in values},
    }
    if spec.get("group") in values.get("partition", "").split(","):  # Of several, the job has got this one.
        found["job-partition"] = spec["group"]
    has_own_cpus = cpus != ceil(slurm.cpus)  # by our option --cpus
    cpus_of_task = 1
    if has_own_cpus or "cpus-per-task" in values or "cpu" in values.get("tres-per-task", ""):
        cpus_of_task = cpus if has_own_cpus and tasks_by_node[0] == 1 else slurm.cpus_per_task
        found["cpus-per-task"] = cpus_of_task
    # Slurm sets these only on request. Lightning takes SLURM_NTASKS to mean that srun starts its processes.
    if values.keys() & {"ntasks", "ntasks-per-node", "ntasks-per-gpu"}:
        found["ntasks"] = found["nprocs"] = slurm.tasks
    elif not has_own_cpus and cpus // cpus_of_task > tasks_by_node[0]:
        # Slurm counts a task for each CPU then, and `mpirun` starts so many, but `srun` only one on each node.
        found["tasks-per-node"] = counts_text([cpus // cpus_of_task] * slurm.nodes)
        found["depalma-ntasks"] = slurm.tasks
    if "overcommit" in values:
        found["overcommit"] = 1
    if "ALL" not in (values.get("export") or "ALL").upper().split(","):
        # As in Slurm, it is the default of the steps. They also get what other options have named.
        listed = values["export"], values.get("container-env"), *spec.get("env", ())
        found["export-env"] = ",".join(filter(None, listed))
    if "ntasks-per-node" in values:
        found["ntasks-per-node"] = tasks_by_node[0]
    if spec.get("memory_bytes") and not found.keys() & {"mem-per-cpu", "mem-per-gpu"}:
        found["mem-per-node"] = spec["memory_bytes"] >> 20
    if spec.get("gpus"):
        found["gpus-on-node"] = ceil(spec["gpus"])
    named = {f"SLURM_{name.upper().replace('-', '_')}": str(value) for name, value in found.items()}
    return named | {LIMIT_S: str(int(spec.get("timeout_s", 0)))}


def prologue(slurm: Translation, spec: Mapping[str, Any]) -> Iterator[str]:
    """Yields the lines for /bin/sh that run on the host before a Slurm script, with the functions of on_host/job.sh.

    They set the job id and the array's variables, adopt the submitter's umask and limits, open the files of --input,
    --output and --error, and schedule --signal if the agent does not send it. `spec` has one task for each index of an
    array: it is not yet multiplied by the number of nodes.
    """
    yield LOAD_FUNCTIONS
    if "count" in spec:
        first = spec.get("first_index", 0)
        tasks = sorted(set(spec.get("indices", ()))) or range(first, first + spec["count"])
        yield from _array_variables(slurm.array, tasks, slurm.nodes)
    else:
        yield "SLURM_JOB_ID=$DEPALMA_JOB_ID"
        # A user may run one index of an array by exporting it.
        yield from (
            f"unset {name}" for name in ("SLURM_ARRAY_JOB_ID", "SLURM_ARRAY_TASK_ID") if name not in spec.get("env", ())
        )
    limit_s = int(spec.get("timeout_s", 0))
    if slurm.nodes > 1:
        yield f"unset {' '.join(name for name in _OF_MEMBERS if name not in spec.get('env', ()))}"
    if spec.get("image"):
        yield from submit_directory_lines(slurm.values, start_of(spec))
    if os.name == "posix":
        yield f"adopt_umask {quote(login_name())} {_umask():03o}"
        if slurm.passes_on_limits:
            yield from _raised_limits()
    yield f"begin_job {slurm.nodes}"
    directory = '"$PWD"' if "cwd" in spec else '"$SLURM_SUBMIT_DIR"'
    streams = {"input": "stdin", "output": "stdout", "error": "stderr"}
    files = ["" if field in spec else slurm.values.get(name, "") for name, field in streams.items()]
    if "stderr" not in spec:
        files[2] = files[2] or files[1]
    files = [os.path.expanduser(file) for file in files]
    # Tasks that share a file must not erase each other's lines.
    shared = spec.get("count", 1) > 1 and any(_is_shared(file) for file in files[1:])
    mode = "append" if shared or slurm.values.get("open-mode", "").lower().startswith("a") else "truncate"
    words = (
        stream_word(option, file, slurm.values, start_of(spec)) if spec.get("image") else quote(file)
        for option, file in zip(STREAM_OPTIONS, files, strict=True)
    )
    yield f"open_files {directory} {mode} {' '.join(words)}"
    if slurm.signal and limit_s > slurm.signal.before_s and "warn_signal" not in spec:
        for_script, signal, before_s = slurm.signal
        when = f"{signal} $((SLURM_JOB_END_TIME - {before_s}))"
        line = f"signal_at {when} $$" if for_script else f'export DEPALMA_STEP_SIGNAL="{when}"'
        yield f'[ -z "$SLURM_JOB_END_TIME" ] || {line}'  # A copy may have no time limit.


def _umask() -> int:
    mask = os.umask(0o077)  # It cannot be read without setting it.
    os.umask(mask)
    return mask


def _raised_limits() -> Iterator[str]:
    """Yields the lines that pass on the submitter's limits of the stack and of open files.

    Unlike Slurm, they lower none: the submitter may be a laptop that allows 256 files.
    """
    import resource  # Windows has no such module.

    for option, number, unit in (("-s", resource.RLIMIT_STACK, 1024), ("-n", resource.RLIMIT_NOFILE, 1)):
        soft, _ = resource.getrlimit(number)
        yield f"raise_limit {option} {'unlimited' if soft == resource.RLIM_INFINITY else soft // unit}"


def _is_shared(pattern: str) -> bool:
    """Returns whether all tasks of an array would write the same file, as its pattern has no `%a`, `%j` or `%J`."""
    return pattern not in ("", "none", "/dev/null") and not re.search("%[0-9]*[ajJ]", pattern)


def _array_variables(array: Array | None, tasks: Sequence[int], nodes: int) -> Iterator[str]:
    """Yields the shell lines that set Slurm's array variables and job id from the task's own index.

    The tasks of an array with gaps are numbered from 0, so a task's position selects Slurm's index.
    """
    are_positions = array is not None and array.has_gaps and len(array.indices) == len(tasks) == tasks[-1] + 1
    if array is None or not are_positions:
        array = Array(tasks)
    indices, position = array.indices, f"(DEPALMA_TASK_INDEX - {tasks[0]}) / {nodes}"
    if not are_positions and not isinstance(tasks, range):  # The job lists its indices itself.
        yield "SLURM_ARRAY_TASK_ID=$DEPALMA_TASK_INDEX"
    elif isinstance(indices, range):
        yield f"SLURM_ARRAY_TASK_ID=$(({indices[0]} + {position} * {array.step}))"
    else:
        yield f"pick_index $(({position})) {' '.join(map(str, indices))}"
    yield f"SLURM_JOB_ID={task_ids.shell_expression('DEPALMA_JOB_ID', 'SLURM_ARRAY_TASK_ID')}"
    yield f'export SLURM_ARRAY_TASK_ID SLURM_ARRAY_JOB_ID="$DEPALMA_JOB_ID" SLURM_ARRAY_TASK_COUNT={len(indices)}'
    yield f"export SLURM_ARRAY_TASK_MIN={indices[0]} SLURM_ARRAY_TASK_MAX={indices[-1]}"
    yield f"export SLURM_ARRAY_TASK_STEP={array.step}"
