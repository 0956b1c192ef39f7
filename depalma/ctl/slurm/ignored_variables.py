"""The input variables in Slurm's manual that can change a result, and that Depalma does not read. [pure]

Those that it reads are in the tables of options.py, and in steps/request.py. The names here lack their `SLURM_`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

OF_SBATCH = "CLUSTERS EXIT_ERROR HINT UMASK"
#: Of `srun` outside of a job. Its step gets the caller's variables, and names the rest.
OF_SRUN = """BURST_BUFFER CLUSTERS CORE_SPEC CPUS_PER_GPU EXPORT_ENV JOB_NUM_NODES MEM_PER_GPU NO_KILL NPROCS
    NTASKS_PER_CORE NTASKS_PER_GPU NTASKS_PER_SOCKET OVERCOMMIT SPREAD_JOB THREAD_SPEC THREADS_PER_CORE"""
OF_STEPS = """BCAST CPU_BIND CPU_FREQ_REQ EPILOG EXIT_ERROR EXIT_IMMEDIATE GPU_BIND GPU_FREQ HINT MEM_BIND PROLOG
    REMOTE_CWD RESV_PORTS SIGNAL STEP_GRES TASK_EPILOG TASK_PROLOG UMASK WORKING_DIR"""


def warnings_of(names: str, environ: Mapping[str, str]) -> Iterator[str]:
    """Yields a sentence for each of these variables that is set."""
    for name in names.split():
        value = environ.get(f"SLURM_{name}", "")
        asks_for_no_binding = name.endswith("_BIND") and "none" in value.split(",")
        if value and not asks_for_no_binding:
            yield f"SLURM_{name} is ignored: Depalma does not read this variable"
