"""`slurm install`, which makes `depalmactl sbatch` and its like programs of their own."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

import click

from depalma.ctl.command import SLURM_COMMANDS, SubGroup
from depalma.ctl.failures import Failure
from depalma.ctl.render.output import show_value
from depalma.ctl.session import CliSession

_SIGN = "# Made by `depalmactl slurm install`.\n"
#: In a job whose script has put this directory first in its PATH, those that came with the job still count.
_OF_THE_JOB = '_d_own="${{DEPALMA_SCRATCH-}}/.depalma/slurm/{0}"; [ ! -x "$_d_own" ] || exec "$_d_own" "$@"\n'


@click.group("slurm", cls=SubGroup, examples=("depalmactl slurm install",))
def slurm() -> None:
    """Install Slurm's commands: sbatch, squeue, scancel, sinfo, sacct, srun, scontrol, sacctmgr, sshare.

    They also work without installing, as `depalmactl sbatch` and so on. See docs/slurm.md.
    """


@slurm.command("install", examples=("depalmactl slurm install", "depalmactl slurm install --shadow ~/depalma/bin"))
@click.option("--shadow", is_flag=True, help="Install them although another Slurm is in your PATH.")
@click.argument("folder", default="~/.local/bin", metavar="[DIR]")
@click.pass_obj
def install(session: CliSession, folder: str, shadow: bool) -> None:
    """Put the commands into DIR (default: ~/.local/bin).

    Other programs with these names are never replaced. To remove the commands, delete their files.
    """
    target = Path(folder).expanduser().absolute()
    paths = [target / name for name in SLURM_COMMANDS]
    for path in paths:
        if os.path.lexists(path) and not _is_ours(path):
            raise Failure(f"{path} is another program; name another directory")
        if not shadow and (other := shutil.which(path.name)) and not _is_ours(Path(other)):
            raise Failure(f"there is a {other} already; use `depalmactl {path.name}`, or hide it with --shadow")
    target.mkdir(parents=True, exist_ok=True)
    head = f"#!{shutil.which('bash', path='/bin:/usr/bin') or '/bin/sh'}\n{_SIGN}"  # sh drops exported functions.
    for path in paths:
        start = f'exec {shlex.quote(sys.executable)} -P -m depalma.ctl {path.name} "$@"\n'
        path.write_bytes(
            os.fsencode(head + (_OF_THE_JOB.format(path.name) if path.name in ("srun", "scontrol") else "") + start)
        )
        path.chmod(0o755)
    if session.structured:
        show_value(session, {"installed": list(map(str, paths))}, [], key="installed")
    hint = "" if shutil.which(paths[0].name) == str(paths[0]) else "; put that directory first in your PATH"
    session.narrate(f"installed {', '.join(SLURM_COMMANDS)} in {target}{hint}")


def _is_ours(path: Path) -> bool:
    """Returns whether a file is a wrapper that `slurm install` has written."""
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.readline(100).startswith(b"#!") and file.readline(100) == _SIGN.encode()
