"""Inside a task: asks the agent for the cluster that runs it."""

from __future__ import annotations

import os
import socket
import tempfile
from collections.abc import Mapping
from functools import cache

import msgspec

from depalma.errors import ConfigError
from depalma.model.attempts.in_task import AGENT_SOCKET, CLUSTER_VARIABLES
from depalma.model.attempts.task_access import TaskAccess


def access_of_task(environ: Mapping[str, str]) -> TaskAccess | None:
    """Returns the masters and token of the cluster that runs this task.

    It returns None if the task's variables name a cluster themselves, or if the task got no token. Errors: ConfigError.
    """
    named = {name: environ[name] for name in CLUSTER_VARIABLES if environ.get(name)}
    try:
        access = _ask(environ[AGENT_SOCKET])
    except (OSError, msgspec.MsgspecError) as error:
        if named:
            return None
        raise ConfigError(
            f"{AGENT_SOCKET} is set, but no agent knows this process as part of a running task: "
            "unset it, or name a cluster (masters, or DEPALMA_MASTERS)"
        ) from error
    return access if access.token and named.items() <= access.inherited.items() else None


def _ask(name: str) -> TaskAccess:
    """Reads the masters and the token for this task from the agent's abstract Unix socket of this name."""
    with socket.socket(socket.AF_UNIX) as agent, agent.makefile("rb") as answer:
        agent.settimeout(None)  # the task may be suspended meanwhile, and does not outlive its agent
        agent.connect(f"\0{name}")
        return msgspec.json.decode(answer.read(), type=TaskAccess)


@cache
def file_with(text: str) -> str:
    """Returns the path of an unlinked temporary file with this text, which lasts as long as the process; empty for no
    text.
    """
    if not text:
        return ""

    with tempfile.TemporaryFile() as file:  # not `os.memfd_create`, which the Pythons of conda lack
        file.write(text.encode())
        return f"/proc/self/fd/{os.dup(file.fileno())}"
