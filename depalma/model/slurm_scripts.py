"""Where the file of a Slurm script was, which scripts ask `scontrol` to find the files beside them. [pure]"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import PurePosixPath

#: A variable of the job: the path, or nothing. Below SLURM_SUBMIT_DIR it is relative, since a host may replace that.
SCRIPT_PATH = "SLURM_DEPALMA_SCRIPT"


def script_path(variables: Mapping[str, str]) -> str:
    """Returns the absolute path by the variables of a job or of its task; empty if the script was no file."""
    path = variables.get(SCRIPT_PATH, "")
    return path and str(PurePosixPath(variables.get("SLURM_SUBMIT_DIR", ""), path))
