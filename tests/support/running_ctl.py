"""A `depalmactl` that runs beside a test, such as `forward`."""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from chaos.waiting import wait_until

_WITHIN_S = 100.0


@dataclass
class RunningCtl:
    """The process, and the file with its stdout and stderr."""

    process: subprocess.Popen[bytes]
    file: Path

    @property
    def output(self) -> str:
        """What it has printed so far."""
        return self.file.read_text()

    def expect(self, pattern: str) -> str:
        """Waits until it has printed this, and returns the last group of the pattern, or all that matches."""
        wait_until(
            lambda: self.process.poll() is not None or re.search(pattern, self.output), within_s=_WITHIN_S, what=pattern
        )
        found = re.search(pattern, self.output)
        assert found, f"it has ended without printing {pattern}"
        return found[found.lastindex or 0]

    def exit_code(self) -> int:
        """Waits for its end."""
        return self.process.wait(_WITHIN_S)


@contextmanager
def running_ctl(*arguments: str, env: Mapping[str, str], cwd: Path) -> Iterator[RunningCtl]:
    """Runs the command meanwhile. A failure shows what it has printed."""
    argv = [sys.executable, "-W", "error::ResourceWarning", "-m", "depalma.ctl", *arguments]
    with (
        tempfile.NamedTemporaryFile() as file,
        subprocess.Popen(argv, env=env, cwd=cwd, stdin=subprocess.DEVNULL, stdout=file, stderr=file) as process,
    ):
        running = RunningCtl(process, Path(file.name))
        try:
            yield running
            assert "Traceback" not in running.output
        except BaseException as error:
            error.add_note(running.output)
            raise
        finally:
            process.kill()
