"""The programs that are sent with each Slurm script."""

from __future__ import annotations

import zipfile
from pathlib import Path

from depalma.model.attempts.shell_variables import DEFINE_EXEC

_HERE = Path(__file__).parent
_TOP = _HERE.parents[1]
ON_HOST = _HERE / "on_host"
_PACKAGES = ("depalma", "depalma/model", "depalma/model/attempts", "depalma/ctl", "depalma/ctl/slurm")
#: What steps/ imports from outside.
_SHARED = (
    "ctl/slurm/options.py",
    "ctl/slurm/host_lists.py",
    "ctl/slurm/refused_variables.py",
    "model/attempts/set_variables.py",
)


def write_bundle(directory: Path) -> None:
    """Makes the directory, with the shell programs and with steps/ as an archive that Python runs."""
    for program in filter(Path.is_file, ON_HOST.rglob("*")):
        copy = directory / program.relative_to(ON_HOST)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(program.read_bytes())
        copy.chmod(0o755)
    (directory / "exec.sh").write_bytes(f"{DEFINE_EXEC}\n".encode())
    files = {f"{package}/__init__.py": b"" for package in _PACKAGES}
    for path in [*(_TOP / name for name in _SHARED), *sorted(_HERE.glob("steps/*.py"))]:
        name = path.name if path.name == "__main__.py" else f"depalma/{path.relative_to(_TOP).as_posix()}"
        files[name] = path.read_bytes()
    with zipfile.ZipFile(directory / "steps.pyz", "w") as archive:
        for name, content in files.items():
            archive.writestr(zipfile.ZipInfo(name), content)  # without a date, so equal scripts are stored once
