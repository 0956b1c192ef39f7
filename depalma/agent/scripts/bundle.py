"""The programs that each Slurm script gets."""

from __future__ import annotations

import io
import zipfile
from functools import cache
from pathlib import Path

from depalma.model.attempts.shell_variables import DEFINE_EXEC

ON_HOST = Path(__file__).parent / "on_host"
_TOP = Path(__file__).parents[2]
_PACKAGES = ("", "model", "model/attempts", "model/submission", "ctl", "ctl/slurm")
#: What ctl/slurm/steps/ imports from outside.
_SHARED = (
    "ctl/slurm/options.py",
    "ctl/slurm/host_lists.py",
    "ctl/slurm/refused_variables.py",
    "model/attempts/set_variables.py",
    "model/submission/slurm_layout.py",
)


@cache
def slurm_programs() -> dict[str, bytes]:
    """Returns the shell programs, and ctl/slurm/steps/ as an archive that Python runs, by their paths."""
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for package in _PACKAGES:
            archive.writestr(str(Path("depalma", package, "__init__.py")), b"")
        for path in [*(_TOP / name for name in _SHARED), *sorted(_TOP.glob("ctl/slurm/steps/*.py"))]:
            name = path.name if path.name == "__main__.py" else f"depalma/{path.relative_to(_TOP)}"
            archive.writestr(name, path.read_bytes())
    programs = {str(path.relative_to(ON_HOST)): path.read_bytes() for path in ON_HOST.rglob("*") if path.is_file()}
    return programs | {"exec.sh": f"{DEFINE_EXEC}\n".encode(), "steps.pyz": packed.getvalue()}
