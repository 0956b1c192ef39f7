"""Inside a task: the secret by which the members of its gang know each other."""

from __future__ import annotations

import hmac
import json
import os
import socket

from depalma.errors import ConfigError
from depalma.model.attempts.in_task import AGENT_SOCKET


def gang_secret() -> str:
    """Returns 64 hexadecimal digits that are the same for all members of a gang, and new for each attempt.

    Only processes of the job's tasks get it. It is in no variable and no file. Errors: ConfigError outside a task.
    """
    try:
        token, fence = _token_of_job(), os.environ["DEPALMA_FENCE"]
    except (KeyError, OSError, ValueError) as error:
        raise ConfigError("there is no secret of a gang here: this process is not part of a running task") from error
    return hmac.new(token.encode(), f"gang {fence}".encode(), "sha256").hexdigest()


def _token_of_job() -> str:
    """Asks the agent for the token of this task's job.

    It reads the `TaskAccess` without msgspec, which a project with another Python than the agent's may lack.
    """
    with socket.socket(socket.AF_UNIX) as agent, agent.makefile("rb") as answer:
        agent.settimeout(None)
        agent.connect(f"\0{os.environ[AGENT_SOCKET]}")
        return str(json.load(answer)["token"])
