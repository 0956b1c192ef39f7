"""Starts the server with the agent's Python and packages, whatever the task's variables and directory hold."""

from __future__ import annotations

import os
import sys

import depalma
from depalma.agent.images import tools
from depalma.model.protocols.ssh import SCP_IN_BOTH, SCP_IN_HOME, SCP_IN_TASK


def server_command(scp_place: str = "", *, in_image: bool = False) -> tuple[str, ...]:
    """Returns the command line. `scp_place` is what the client says of the paths of scp (`model/protocols/ssh.py`)."""
    place = scp_place if scp_place in (SCP_IN_HOME, SCP_IN_TASK, SCP_IN_BOTH) else ""
    serve = f"from depalma.agent.ssh.server import main; main({place!r})"
    if in_image:
        return tools.PYTHON, "-I", "-Wignore", "-c", serve
    packages = sys.path if sys.flags.safe_path else sys.path[1:]  # The first is merely where the agent was started.
    own = os.path.dirname(os.path.dirname(depalma.__file__))
    path = packages if own in packages else [own, *packages]
    program = f"import sys; sys.path[:] = sys.argv[1:]; {serve}"
    # Warnings of libraries would appear in the user's terminal.
    return sys.executable, "-I", "-S", "-Wignore", "-c", program, *filter(os.path.isabs, path)
