"""The input variables of Slurm and Pyxis that can change a result, and that Depalma does not read. [pure]

Those that it reads are in each command's `OptionTable`, and in steps/request.py.
"""

from __future__ import annotations

from collections.abc import Mapping

_OF_PYXIS = """PYXIS_CONTAINER_IMAGE PYXIS_CONTAINER_MOUNTS PYXIS_CONTAINER_WORKDIR PYXIS_CONTAINER_ENTRYPOINT
    PYXIS_CONTAINER_ENV PYXIS_CONTAINER_NAME PYXIS_CONTAINER_SAVE PYXIS_CONTAINER_REMAP_ROOT
    PYXIS_CONTAINER_MOUNT_HOME PYXIS_CONTAINER_READONLY"""
_OF_STEPS = f"""SLURM_BCAST SLURM_EPILOG SLURM_EXIT_ERROR SLURM_EXIT_IMMEDIATE SLURM_HOSTFILE SLURM_PROLOG
    SLURM_REMOTE_CWD SLURM_RESV_PORTS SLURM_SIGNAL SLURM_STEP_GRES SLURM_TASK_EPILOG SLURM_TASK_PROLOG SLURM_WORKING_DIR
    SRUN_CONTAINER {_OF_PYXIS}"""
_BY_COMMAND = {
    "sbatch": f"SLURM_EXIT_ERROR SLURM_UMASK {_OF_PYXIS}",
    "scancel": "SCANCEL_INTERACTIVE SCANCEL_WCKEY",
    "squeue": "SQUEUE_LICENSES SQUEUE_PRIORITY",
    "srun": f"SLURM_BURST_BUFFER SLURM_UMASK {_OF_STEPS}",
    "step": _OF_STEPS,
}


def check(command: str, environ: Mapping[str, str]) -> None:
    """Refuses to run if such a variable is set. The command `step` is `srun` within a job. Errors: ValueError."""
    # Within a job of a real Slurm, its variables describe that job and are no options for another.
    of_job = ("SLURM_",) if command != "step" and "SLURM_JOB_ID" in environ else ()
    for name in _BY_COMMAND.get(command, "").split():
        if environ.get(name, "").lower() not in ("", "f", "false") and not name.startswith(of_job):
            raise ValueError(f"the variable {name} is not supported; unset it")
