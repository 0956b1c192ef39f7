"""Keeps what tasks had printed when their sandbox was killed, with the monitor that would have put it in its place.

Tasks can forge every name in `work/`. So a file is taken only for a job that the agent has noted in `jobs/`.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
from pathlib import Path

from depalma.agent.directory.agent_directory import move, opened_directory, read_slice, remove_recursively
from depalma.agent.monitor.spool_labels import LABEL_BYTES, LABEL_ENDING

_FILE = re.compile(r"[0-9]+\.[0-9]+\.(out|err|order)")
#: A task can make a file of any length that has only zeros, so no more than this is searched for their beginning.
_MOST_ZEROS = 4 * 1024 * 1024


def keep_left_output(own: Path, output: Path) -> None:
    """Moves output from the directory of a user to the agent's directory `output`, as far as it can."""
    try:
        jobs = set(os.listdir(own / "jobs"))
    except OSError:
        return
    # Spools first: a monitor that still lives moves files from there to output/.
    with contextlib.suppress(OSError), opened_directory(f"{own}/work/spool") as spool:
        for label in Path(spool).glob(f"*{LABEL_ENDING}"):
            job, _, attempt = _text_of(label).partition("/")
            for ending in (".out", ".err", ".order") if job in jobs else ():
                _keep(label.with_suffix(ending), own / "taken", output / job, attempt + ending, was_running=True)
    with contextlib.suppress(OSError), opened_directory(f"{own}/work/output") as ended:
        for job in jobs:
            with contextlib.suppress(OSError), opened_directory(f"{ended}/{job}") as directory:
                for name in os.listdir(directory):
                    _keep(Path(directory, name), own / "taken", output / job, name)


def _text_of(label: Path) -> str:
    try:
        return read_slice(label, 0, LABEL_BYTES)[0].decode(errors="replace").strip()
    except OSError:
        return ""


def _keep(source: Path, between: Path, directory: Path, name: str, *, was_running: bool = False) -> None:
    """Moves one output file out of a task's reach into `directory`, if it is a regular file with a valid name.

    It is checked at the path `between`, where no task can swap it for a link after the check.
    """
    with contextlib.suppress(OSError):
        move(str(source), str(between))
        found = between.lstat()
        if stat.S_ISDIR(found.st_mode):
            remove_recursively(between)
        elif stat.S_ISREG(found.st_mode) and found.st_size and _FILE.fullmatch(name):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            between.rename(directory / name)
            if was_running and not name.endswith(".order"):
                _trim_zeros(directory / name)
    with contextlib.suppress(OSError):
        between.unlink()


def _trim_zeros(path: Path) -> None:
    """Removes the zeros that stand for bytes which had not reached the disk when the power failed. Errors: OSError."""
    end, size_bytes = read_slice(path, -_MOST_ZEROS, _MOST_ZEROS)
    zeros = len(end) - len(end.rstrip(b"\0"))
    if zeros:
        os.truncate(path, size_bytes - zeros)
