"""Inside a task: the secret by which the members of its gang know each other."""

from __future__ import annotations

import hmac
import os

import msgspec

from depalma.client.task_cluster import ask_agent
from depalma.errors import ConfigError
from depalma.model.nesting import AGENT_SOCKET


def gang_secret() -> str:
    """Returns 64 hexadecimal digits that are the same for all members of a gang, and new for each attempt.

    Only processes of the job's tasks get it. It is in no variable and no file. Errors: ConfigError outside a task.
    """
    try:
        token, fence = ask_agent(os.environ[AGENT_SOCKET]).token, os.environ["DEPALMA_FENCE"]
    except (KeyError, OSError, msgspec.MsgspecError) as error:
        raise ConfigError("there is no secret of a gang here: this process is not part of a running task") from error
    if not token:
        raise ConfigError("there is no secret of a gang here: the leader is too old to give one")
    return hmac.new(token.encode(), f"gang {fence}".encode(), "sha256").hexdigest()
