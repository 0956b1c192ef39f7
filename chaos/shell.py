"""Runs command line tools of the system."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence


class ToolFailed(Exception):
    """A tool failed; the message contains its output."""


def run(*argv: str, text: str = "", check: bool = True, timeout_s: float = 30.0) -> str:
    """Runs a tool and returns its output. Errors: ToolFailed."""
    done = subprocess.run(argv, input=text, capture_output=True, text=True, timeout=timeout_s, check=False)
    if check and done.returncode:
        raise ToolFailed(f"{' '.join(argv)}: exit code {done.returncode}: {(done.stderr or done.stdout).strip()}")
    return done.stdout


def run_all(commands: Sequence[str], namespace: str = "") -> None:
    """Runs `ip` commands one after the other, here or in a network namespace."""
    run("ip", *(("-n", namespace) if namespace else ()), "-batch", "-", text="\n".join(commands) + "\n", timeout_s=300)
