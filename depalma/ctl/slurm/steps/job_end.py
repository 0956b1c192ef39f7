"""Asks the agent of this node whether it is ending the job, by an `EndingRequest` (model/data/checkpoints.py)."""

from __future__ import annotations

import json
import os
import socket

_ANSWER_S = 5.0


def is_being_ended() -> bool:
    """Returns whether the job's grace time has begun on this node. Blocks.

    An agent that is away does not answer, which counts as no.
    """
    try:
        with socket.socket(socket.AF_UNIX) as agent, agent.makefile("rb") as answer:
            agent.settimeout(_ANSWER_S)
            agent.connect(f"\0{os.environ['DEPALMA_AGENT_SOCKET']}-checkpoints")
            agent.sendall(b'{"type": "ending"}\n', socket.MSG_NOSIGNAL)
            return bool(json.loads(answer.read())["should_stop"])
    except KeyError, OSError, ValueError:
        return False
