"""Runs the system's tools: systemctl, loginctl, crontab."""

from __future__ import annotations

import os
import subprocess

_TIMEOUT_S = 20.0


class ToolFailed(Exception):
    """A tool is missing, refuses or hangs; the message says which, and why."""


def run(*argv: str, text: str = "", timeout_s: float = _TIMEOUT_S) -> str:
    """Returns the tool's output, byte for byte. Errors: ToolFailed."""
    # cron, su and an sshd without PAM do not say where the user's systemd listens.
    environment = {**os.environ, "LC_ALL": "C", "XDG_RUNTIME_DIR": f"/run/user/{os.getuid()}"}
    try:
        done = subprocess.run(
            argv, input=os.fsencode(text), capture_output=True, env=environment, timeout=timeout_s, check=False
        )
    except FileNotFoundError:
        raise ToolFailed(f"{argv[0]} is not installed") from None
    except OSError as error:
        raise ToolFailed(f"{argv[0]}: {error.strerror}") from None
    except subprocess.TimeoutExpired:
        raise ToolFailed(f"{argv[0]}: no answer within {timeout_s:g} s") from None
    if done.returncode:
        said = (done.stderr or done.stdout).decode(errors="replace").strip().partition("\n")[0]
        raise ToolFailed(f"{argv[0]}: {said or f'exit code {done.returncode}'}")
    return os.fsdecode(done.stdout)
