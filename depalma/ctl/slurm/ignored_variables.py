"""The input variables of Slurm and Pyxis that can change a result, and that Depalma does not read. [pure]

Those that it reads are in each command's `OptionTable`, and in steps/request.py.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from depalma.ctl.slurm.options import asks_for_no_binding

_OF_PYXIS = """PYXIS_CONTAINER_IMAGE PYXIS_CONTAINER_MOUNTS PYXIS_CONTAINER_WORKDIR PYXIS_CONTAINER_ENTRYPOINT
    PYXIS_CONTAINER_ENV PYXIS_CONTAINER_NAME PYXIS_CONTAINER_SAVE PYXIS_CONTAINER_REMAP_ROOT
    PYXIS_CONTAINER_MOUNT_HOME PYXIS_CONTAINER_READONLY"""
_BY_COMMAND = {
    "sbatch": f"SLURM_CLUSTERS SLURM_EXIT_ERROR SLURM_HINT SLURM_UMASK {_OF_PYXIS}",
    "squeue": "SQUEUE_LICENSES SQUEUE_PRIORITY",
    # Outside of a job. Its step gets the caller's variables, and names the rest.
    "srun": """SLURM_BURST_BUFFER SLURM_CLUSTERS SLURM_CORE_SPEC SLURM_CPUS_PER_GPU SLURM_EXPORT_ENV SLURM_JOB_NUM_NODES
        SLURM_MEM_PER_GPU SLURM_NO_KILL SLURM_NPROCS SLURM_NTASKS_PER_CORE SLURM_NTASKS_PER_GPU SLURM_NTASKS_PER_SOCKET
        SLURM_OVERCOMMIT SLURM_SPREAD_JOB SLURM_THREAD_SPEC SLURM_THREADS_PER_CORE SRUN_EXPORT_ENV""",
    "step": f"""SLURM_BCAST SLURM_CPU_BIND SLURM_CPU_FREQ_REQ SLURM_EPILOG SLURM_EXIT_ERROR SLURM_EXIT_IMMEDIATE
        SLURM_GPU_BIND SLURM_GPU_FREQ SLURM_HINT SLURM_MEM_BIND SLURM_PROLOG SLURM_REMOTE_CWD SLURM_RESV_PORTS
        SLURM_SIGNAL SLURM_STEP_GRES SLURM_TASK_EPILOG SLURM_TASK_PROLOG SLURM_UMASK SLURM_WORKING_DIR
        SRUN_CONTAINER {_OF_PYXIS}""",
}


def warnings_of(command: str, environ: Mapping[str, str]) -> Iterator[str]:
    """Yields a sentence for each such variable that is set. The command `step` is `srun` within a job."""
    for name in _BY_COMMAND.get(command, "").split():
        value = environ.get(name, "")
        is_unbound = name.endswith("_BIND") and asks_for_no_binding(value)
        exports_all = name.endswith("_EXPORT_ENV") and value.upper() == "ALL"
        if value and not (is_unbound or exports_all):
            yield f"{name} is ignored: Depalma does not read this variable"


def check_for_scancel(environ: Mapping[str, str]) -> None:
    """Refuses the variables with which Slurm might spare a job, since a warning would come too late.

    Errors: ValueError.
    """
    for name in ("SCANCEL_INTERACTIVE", "SCANCEL_WCKEY"):
        if environ.get(name, "").lower() not in ("", "f", "false"):
            raise ValueError(f"{name} is not supported, so nothing was cancelled; unset it")
