"""A real terminal of 80 by 24 with a shell in it, for tests that read the screen as a user would."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any


def found(pattern: str, text: str) -> str:
    """Returns the first group of the pattern, which must be in the text."""
    match = re.search(pattern, text, re.MULTILINE)
    assert match, f"no {pattern!r} in:\n{text}"
    return match[1]


class Terminal:
    """A tmux server of its own. `depalmactl` is in its PATH."""

    def __init__(self, environment: Mapping[str, str], directory: Path, wait_until: Callable[..., Any]) -> None:
        self._wait_until = wait_until
        self._socket_directory = tempfile.TemporaryDirectory(dir="/tmp")  # a socket's path must be short
        self._environment = {name: value for name, value in environment.items() if name not in ("COLUMNS", "LINES")}
        self._environment |= {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "LC_ALL": "C.UTF-8"}
        self._typed = 0
        # The prompt has the number of the next command and the exit code of the last one.
        shell = ("env", r"PS1=[\# $?] ", "HISTFILE=", "bash", "--norc", "--noprofile")
        self._tmux("new-session", "-d", "-x", "80", "-y", "24", "-c", str(directory), *shell)
        self.finish()

    def _tmux(self, *words: str) -> str:
        command = ["tmux", "-u", "-f", "/dev/null", "-S", f"{self._socket_directory.name}/socket", *words]
        return subprocess.check_output(command, env=self._environment, encoding="utf-8", timeout=60)

    def see(self, pattern: str) -> str:
        """Returns the screen once it matches. What has scrolled out of it does not count."""
        screen: str = self._wait_until(
            lambda: self._tmux("capture-pane", "-p", "-J"), lambda text: re.search(pattern, text, re.MULTILINE)
        )
        return screen

    def press(self, *keys: str) -> None:
        self._tmux("send-keys", *keys)

    def start(self, words: str) -> None:
        """Starts `depalmactl` on an empty screen."""
        self._typed += 1
        self.press(rf"printf '\e[H\e[J'; depalmactl {words}", "Enter")

    def finish(self, code: int = 0) -> str:
        """Waits for the prompt, checks the exit code, and returns what is above it."""
        prompt = f"[{self._typed + 1} "
        output, _, rest = self.see(re.escape(prompt) + r"\d+\]").partition(prompt)
        assert rest.startswith(f"{code}]"), output + rest
        return "\n".join(line.rstrip() for line in output.strip("\n").splitlines())

    def run(self, words: str, code: int = 0) -> str:
        self.start(words)
        return self.finish(code)

    def close(self) -> None:
        self._tmux("kill-server")
        self._socket_directory.cleanup()
