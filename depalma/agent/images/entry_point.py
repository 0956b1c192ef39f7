"""Hands a shell line or a sent script to the entry point of its image. It runs in the launcher, inside the image.

Their words are Depalma's own, and `exec $@`, `eval "$@"` or `bash -c` would each tear them apart in another way. So the
entry point gets one plain word: the path of a script that starts them.
"""

from __future__ import annotations

import os
import shlex

from depalma.agent.monitor.image_roots import STARTED, STARTER
from depalma.model.shell_variables import DEFINE_EXEC, EXEC


def write_starter(command: list[str], scratch: str) -> None:
    """Writes the script that leaves a mark and then executes a command. Errors: OSError.

    No rule can tell whether an entry point runs its arguments, so the monitor looks for the mark.
    """
    lines = [
        "#!/bin/sh",
        f"echo $$ >{STARTED}",
        f"export DEPALMA_SCRATCH={shlex.quote(scratch)}",  # A sent script lies there, and `env -i` would clear it.
        DEFINE_EXEC,
        f'{EXEC} {shlex.join(command)} "$@"\n',
    ]
    with open(STARTER, "wb") as starter:
        starter.write(os.fsencode("\n".join(lines)))
    os.chmod(STARTER, 0o755)
