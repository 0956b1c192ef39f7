"""Job scripts: what their first lines ask for.

`#DEPALMA --option …` takes any option of `submit`, `#SBATCH` any of `sbatch`. Directives stand before the first line
that is not a comment. All that are wrong are named at once.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

from depalma.common.files import whole_files
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.options import SBATCH, UnknownOption
from depalma.ctl.slurm.translation import Given, Translation, add_options, at_line
from depalma.model.submission.scripts import ScriptError, leading_comments
from depalma.model.text import saved_text

_FOR_SLURM = re.compile("^#SBATCH", re.MULTILINE)


class Directive(NamedTuple):
    """Arguments of `submit` that one line of the script asks for."""

    line: int
    arguments: list[str]


class Script:
    """A script and its directives. Errors: ScriptError."""

    def __init__(self, text: str, path: Path | None = None, name: str = "script", saved: bytes = b"") -> None:
        self.text = text
        self.saved = saved or text.encode(errors="surrogateescape")  #: the bytes of its file
        self.path = path  #: None if it is no file
        self.name = path.name if path else name
        self.for_slurm = bool(_FOR_SLURM.search(text))
        self.sbatch: dict[str, Given] = {}
        self.slurm: Translation | None = None  #: set by `directives`
        self._own: list[Directive] = []
        self._of_other_systems: list[tuple[int, str]] = []
        self._read_lines()

    @classmethod
    def read(cls, name: str) -> Script:
        """Reads a file, a pipe or (`-`) stdin. Errors: ScriptError, BadText, OSError."""
        saved = whole_files.read_or_stdin(name, whole_files.SCRIPT_BYTES)
        text = saved_text.decode(saved, name)
        is_file = name != "-" and Path(name).is_file() and not name.startswith(("/dev/stdin", "/dev/fd/"))
        if not is_file and not text.strip():
            raise ScriptError("the script is empty")
        return cls(text, Path(name) if is_file else None, saved=saved)

    def fields(self, arguments: Iterable[str]) -> dict[str, Any]:
        """Returns the fields of a job that runs this script with these arguments. `script_spec` adds its text."""
        return {"argv": [self.name, *arguments], "script": True}

    def directives(self, lab: Lab, *, may_span: bool = True) -> list[Directive]:
        """Returns the script's directives as arguments of `submit`, by line. Errors: ScriptError.

        This translates the `#SBATCH` lines, and sets `slurm`. Without `may_span`, the job has to fit on one host.
        """
        if self._of_other_systems and "ignore-pbs" not in self.sbatch:
            raise ScriptError(listed(self._of_other_systems))
        found = list(self._own)
        if self.for_slurm:
            if "singleton" in self.sbatch.get("dependency", Given(0, "")).value:  # It matches jobs by their name.
                self.sbatch.setdefault("job-name", Given(0, self.name))
            self.slurm = Translation(self.sbatch, lab, may_span=may_span)
            if self.slurm.errors:
                raise ScriptError(listed(self.slurm.errors))
            found += [Directive(*one) for one in self.slurm.arguments]
        return sorted(found, key=lambda directive: directive.line)

    def _read_lines(self) -> None:
        """Collects the directives before the first command. As in Slurm, later and indented ones are comments."""
        errors, known = [], ""
        for number, line in enumerate(leading_comments(self.text), 1):
            try:
                self._read_directive(number, line)
            except ValueError as error:
                errors.append((number, f"{line.split()[0]} {error}"))
                known = f"; there are: {SBATCH}" if isinstance(error, UnknownOption) else known
        if errors:
            raise ScriptError(listed(errors) + known)

    def _read_directive(self, number: int, line: str) -> None:
        """Records the options of a `#DEPALMA` or `#SBATCH` line, and an error for one of PBS, LSF or Grid Engine.

        Errors: ValueError.
        """
        if line.startswith("#DEPALMA"):
            self._own.append(Directive(number, shlex.split(line.removeprefix("#DEPALMA"), comments=True)))
        elif line.startswith("#SBATCH"):
            values, others = SBATCH.parse(shlex.split(line.removeprefix("#SBATCH"), comments=True))
            if others[:1] in (["hetjob"], ["packjob"]):
                raise ValueError(f"{others[0]}: a job of unlike parts is not supported; submit each part as a job")
            if others:
                raise ValueError(f"{others[0]}: not an option")
            add_options(self.sbatch, number, values)
        elif re.match(r"#(PBS|BSUB|\$)\s+-", line):
            remedy = "write it as #SBATCH, or add #SBATCH --ignore-pbs to make it a comment"
            self._of_other_systems.append((number, f"{line.strip()}: it is not supported; {remedy}"))


def listed(messages: Iterable[tuple[int, str]]) -> str:
    """Returns messages, each after its line number, sorted and one below the other."""
    return "\n  ".join(at_line(*message) for message in sorted(set(messages)))
