"""`depalma-agent helper FILE`: writes the root helper, by which tasks run under their owners' accounts."""

from __future__ import annotations

import argparse
import zipfile
from collections.abc import Sequence
from pathlib import Path

from depalma.agent.monitor import lifeline, namespaces, run_as

#: The system's Python, without anything of the environment: the agent's account must be able to change none of it.
_FIRST_LINE = b"#!/usr/bin/python3 -IS\n"


def write(file: Path) -> None:
    """Writes the helper as one program: a zip archive of its three modules. Errors: OSError."""
    members = {"__main__.py": f"from {run_as.__name__} import main\n\nmain()\n"}
    members |= {f"{directory}/__init__.py": "" for directory in ("depalma", "depalma/agent", "depalma/agent/monitor")}
    for module in (run_as, lifeline, namespaces):
        members[module.__name__.replace(".", "/") + ".py"] = Path(str(module.__file__)).read_text(encoding="utf-8")
    with file.open("wb") as stream:
        stream.write(_FIRST_LINE)
        with zipfile.ZipFile(stream, "w") as archive:
            for name, text in members.items():
                archive.writestr(zipfile.ZipInfo(name), text)  # without a date: one release gives the same bytes
    file.chmod(0o755)


def main(argv: Sequence[str]) -> None:
    """Writes the file that the command line names."""
    parser = argparse.ArgumentParser(prog="depalma-agent helper", description=__doc__)
    parser.add_argument("file", type=Path, help=f"where to write it; root installs it as {run_as.PROGRAM}")
    file = parser.parse_args(argv).file
    try:
        write(file)
    except OSError as error:
        parser.error(f"{file}: cannot be written: {error.strerror}")
