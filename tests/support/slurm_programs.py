"""The shell programs that run on Slurm and on Depalma, and Slurm's recorded answers to them."""

from __future__ import annotations

import json
import re
import subprocess
import tempfile
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

FOLDER = Path(__file__).parents[1] / "system" / "originals" / "slurm"
ANSWERS = FOLDER / "answers.json"
_WITHIN_S = 400


class Program(NamedTuple):
    name: str
    file: Path
    text: str

    @property
    def checksum(self) -> str:
        """Changes with its text, and with that of the helpers."""
        return f"{zlib.crc32((FOLDER / 'helpers.sh').read_bytes() + self.text.encode()):08x}"

    def run(self, shared: Path, environ: Mapping[str, str]) -> tuple[list[str], str]:
        """Returns its lines of stdout, and its stderr. It runs in a new directory, and leaves the queue empty."""
        directory = shared / self.name
        directory.mkdir()
        empty_queue = "scancel --me; eventually eval '! squeue --noheader | grep -q .'"
        script = f". '{FOLDER}/helpers.sh'; . '{self.file}'; ({self.name}); {empty_queue}"
        # These are files, because a process that the program leaves behind would hold a pipe open.
        with tempfile.TemporaryFile("w+") as stdout, tempfile.TemporaryFile("w+") as stderr:
            code = subprocess.call(
                ["timeout", str(_WITHIN_S), "bash", "-c", script],
                cwd=directory,
                env={**environ, "USER": "root", "LOGNAME": "root", "LC_ALL": "C"},
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
            )
            stdout.seek(0)
            stderr.seek(0)
            lines, said = stdout.read().splitlines(), stderr.read()
        if code:
            raise TimeoutError(f"{self.name} has not ended:\n{lines}\n{said}")
        return lines, said


PROGRAMS = {
    match[1]: Program(match[1], file, match[0])
    for file in sorted(FOLDER.glob("*.sh"))
    if file.name != "helpers.sh"
    for match in re.finditer(r"(?ms)^([a-z]\w*)\(\) \{\n.*?^\}$", file.read_text())
}


def recorded_answers() -> dict[str, list[str]]:
    """Returns what Slurm has printed, for the programs that have not changed since."""
    recorded = json.loads(ANSWERS.read_text()) if ANSWERS.exists() else {}
    return {
        name: answer["stdout"]
        for name, answer in recorded.items()
        if name in PROGRAMS and answer["checksum"] == PROGRAMS[name].checksum
    }


def save_answers(answers: Mapping[str, list[str]]) -> None:
    recorded = {name: {"checksum": PROGRAMS[name].checksum, "stdout": answers[name]} for name in sorted(answers)}
    ANSWERS.write_text(json.dumps(recorded, indent=1) + "\n")
