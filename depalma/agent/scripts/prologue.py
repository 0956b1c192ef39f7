"""What precedes a Slurm script on its host: its variables, its output files, its signal before the time limit."""

from __future__ import annotations

import re
from collections.abc import Iterator
from shlex import join, quote

from depalma.model.data.job_paths import SlurmScript
from depalma.model.jobs import JobSpec
from depalma.model.software.images import outside_prefix
from depalma.model.submission import slurm_task_ids
from depalma.model.submission.slurm_scripts import (
    LOAD_FUNCTIONS,
    array_index,
    job_variables,
    stream_word,
    tells_array_index,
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


def prologue(spec: JobSpec, slurm: SlurmScript, job: int, task: int) -> Iterator[str]:
    """Yields the lines for /bin/sh that run before the Slurm script of a task, with the functions of on_host/job.sh.

    They set Slurm's variables, adopt the submitter's umask and limits, open the files of --input, --output and --error,
    and schedule --signal if the agent does not send it.
    """
    yield LOAD_FUNCTIONS
    variables, unset = job_variables(spec), list(_OF_MEMBERS if slurm.nodes > 1 else ())
    if tells_array_index(spec):
        own_id = slurm_task_ids.encode(job, array_index(spec, task))
        variables |= {"SLURM_JOB_ID": str(own_id), "SLURM_ARRAY_JOB_ID": str(job)}
    else:
        variables["SLURM_JOB_ID"] = str(job)
        unset += ("SLURM_ARRAY_JOB_ID", "SLURM_ARRAY_TASK_ID")  # A user may run one index of an array by exporting it.
    yield join(["export", *(f"{name}={value}" for name, value in variables.items())])
    yield from (f"unset {name}" for name in unset if name not in spec.env)
    if "_d_export" in spec.env:  # It has the variables that are not UTF-8 (ctl/slurm/submitter.py).
        yield 'eval "$(printf %b "${_d_export-}")"; unset _d_export'
    if spec.image is not None and (spec.cwd or spec.submit_directory is None):
        substitute = "$DEPALMA_SCRATCH" if "container-workdir" in slurm.options else "$PWD"
        # After `cd $SLURM_SUBMIT_DIR`, a job with its own files still expects them and its checkpoint around it.
        reach = "mounted" if spec.cwd else "visible"
        yield f'find_submit_directory {outside_prefix(slurm.submit_dir)} "{substitute}" {reach}'
    if slurm.umask is not None:
        yield f"adopt_umask {quote(slurm.login)} {slurm.umask:03o}"
    yield from (join(["raise_limit", option, value]) for option, value in slurm.limits.items())
    yield f"begin_job {slurm.nodes}"
    yield _opening_line(spec, slurm)
    if slurm.signal and int(spec.timeout_s) > slurm.signal.before_s and not spec.warn_signal:
        when = f'{quote(slurm.signal.name)}" $((SLURM_JOB_END_TIME - {slurm.signal.before_s}))"'
        yield f"export DEPALMA_STEP_SIGNAL={when}"
        if slurm.signal.is_for_script:
            yield "signal_at $DEPALMA_STEP_SIGNAL $$; unset DEPALMA_STEP_SIGNAL"


def _opening_line(spec: JobSpec, slurm: SlurmScript) -> str:
    """Returns the line that opens the files of the streams. Our own --stdin, --stdout and --stderr win over them."""
    own = {"input": spec.stdin is not None, "output": spec.stdout, "error": spec.stderr}
    options = {name: name if not own[name] and slurm.options.get(name) else "" for name in own}
    if not spec.stderr:
        options["error"] = options["error"] or options["output"]
    patterns = {name: slurm.options.get(option, "") for name, option in options.items()}
    # Tasks that share a file must not erase each other's lines.
    is_shared = spec.count > slurm.nodes and any(_is_shared(patterns[name]) for name in ("output", "error"))
    appends = is_shared or slurm.options.get("open-mode", "").lower().startswith("a")
    files = slurm.host_files if spec.image is not None else {}
    words = (stream_word(name, patterns[name], files.get(option)) for name, option in options.items())
    directory = '"$PWD"' if spec.cwd else '"$SLURM_SUBMIT_DIR"'
    return f"open_files {directory} {'append' if appends else 'truncate'} {' '.join(words)}"


def _is_shared(pattern: str) -> bool:
    """Returns whether all tasks of an array would write the same file, as its pattern has no `%a`, `%j` or `%J`."""
    return pattern not in ("", "none", "/dev/null") and not re.search("%[0-9]*[ajJ]", pattern)
