"""Where the file of a Slurm script was, which scripts ask `scontrol` to find the files beside them. [pure]"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import PurePosixPath

from depalma.model.data.job_paths import SlurmScript

#: Of a task: the `path` of its job's `SlurmScript`.
SCRIPT_PATH = "SLURM_DEPALMA_SCRIPT"
#: Of a job: its time limit in whole seconds, or 0. The script's prologue works out SLURM_JOB_END_TIME from it.
LIMIT_S = "SLURM_DEPALMA_LIMIT_S"


def script_path(script: SlurmScript) -> str:
    """Returns the absolute path of a script; empty if it was no file."""
    return script.path and str(PurePosixPath(script.submit_dir, script.path))


def own_script(environ: Mapping[str, str]) -> SlurmScript:
    """Returns where the script of the task with this environment is on its host."""
    return SlurmScript(environ.get(SCRIPT_PATH, ""), environ.get("SLURM_SUBMIT_DIR", ""))
