"""Starts the server with the agent's Python and packages, whatever the task's variables and directory hold."""

from __future__ import annotations

import os
import sys

import depalma
from depalma.agent.images import tools

_SERVE = "from depalma.agent.ssh.server import main; main()"
_PROGRAM = f"import sys; sys.path[:] = sys.argv[1:]; {_SERVE}"


def server_command(*, in_image: bool = False) -> tuple[str, ...]:
    """Returns the command line."""
    if in_image:
        return tools.PYTHON, "-I", "-Wignore", "-c", _SERVE
    packages = sys.path if sys.flags.safe_path else sys.path[1:]  # The first is merely where the agent was started.
    own = os.path.dirname(os.path.dirname(depalma.__file__))
    path = packages if own in packages else [own, *packages]
    # Warnings of libraries would appear in the user's terminal.
    return sys.executable, "-I", "-S", "-Wignore", "-c", _PROGRAM, *filter(os.path.isabs, path)
