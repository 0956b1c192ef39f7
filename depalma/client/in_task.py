"""What a running task asks of its agent: `depalma.checkpoint()` and `depalma.should_stop()`.

Standard library only, so that it works in any project. The requests and the answer are those of
model/data/checkpoints.py.
"""

from __future__ import annotations

import json
import os
import socket
import time
from functools import lru_cache
from typing import Any

from depalma.errors import CheckpointFailed
from depalma.model.attempts.in_task import AGENT_SOCKET, CHECKPOINT_VARIABLE, SOCKET_SUFFIX, own_attempt

#: `should_stop` asks at most this often, so that a loop may call it at every step.
_ASK_EVERY_S = 0.2
#: It waits no longer for an agent that is frozen, and leaves it alone for a while afterwards.
_ANSWER_S, _AFTER_SILENCE_S = 1.0, 5.0
#: How long `checkpoint` looks for an agent that is being restarted.
_AGENT_AWAY_S = 600.0


def checkpoint() -> None:
    """Commits the task's checkpoint directory, and returns when it is on the disks of several machines.

    Call it when the files are complete and closed. While no leader can be reached, it waits. Outside a task it does
    nothing, so that the same program runs on a laptop. Errors: CheckpointFailed; the former version then still holds.
    """
    if not is_in_task():
        return
    if CHECKPOINT_VARIABLE not in os.environ:
        raise CheckpointFailed("this job has no checkpoint directory; submit it with --checkpoint DIR or checkpoint=")
    request = {"type": "commit", "attempt": _own_attempt(), "asked_ns": time.clock_gettime_ns(time.CLOCK_BOOTTIME)}
    for _ in range(int(_AGENT_AWAY_S / _ASK_EVERY_S)):
        try:
            problem = _ask(request, timeout_s=None)["problem"]
            break
        except (ConnectionError, ValueError):  # the agent has ended, before or during the request
            time.sleep(_ASK_EVERY_S)
    else:
        problem = "the agent of this host does not answer"
    if problem:
        raise CheckpointFailed(f"the checkpoint was not committed: {problem}")


def should_stop() -> bool:
    """Returns whether the task is about to be evicted or to reach its time limit; False outside a task.

    If so, save the checkpoint and exit with 0, or return. That makes a version of it, and the task runs again.
    """
    return is_in_task() and _warning_of(_own_attempt()).has_come()


def is_in_task() -> bool:
    """Returns whether an agent has started this process, or an ancestor of it."""
    return AGENT_SOCKET in os.environ


class _Warning:
    """Caches the agent's answer to whether one attempt should stop."""

    def __init__(self, attempt: tuple[int, int, int]) -> None:
        self._request = {"type": "warning", "attempt": attempt}
        self._has_come = False
        self._next_question_s = 0.0

    def has_come(self) -> bool:
        """Returns whether the attempt was warned to stop.

        The agent is asked at most every `_ASK_EVERY_S`, and a warning is final.
        """
        if not self._has_come and time.monotonic() >= self._next_question_s:
            pause_s = _ASK_EVERY_S
            try:
                self._has_come = _ask(self._request, _ANSWER_S)["should_stop"]
            except TimeoutError:
                pause_s = _AFTER_SILENCE_S
            except (OSError, ValueError):
                pass  # without an agent nobody warns; the next one is asked again
            self._next_question_s = time.monotonic() + pause_s
        return self._has_come


_warning_of = lru_cache(maxsize=1)(_Warning)  # a worker runs one attempt after the other


def _own_attempt() -> tuple[int, int, int]:
    """Returns the numbers of the job, the task and the attempt that this process runs, from its environment."""
    job, task, attempt = (int(number or 0) for number in own_attempt(os.environ))
    return job, task, attempt


def _ask(request: object, timeout_s: float | None) -> Any:
    """Sends one JSON request to the agent's abstract Unix socket, and returns the decoded answer."""
    with socket.socket(socket.AF_UNIX) as agent, agent.makefile("rb") as answer:
        agent.settimeout(timeout_s)
        agent.connect(f"\0{os.environ[AGENT_SOCKET]}{SOCKET_SUFFIX}")
        agent.sendall(json.dumps(request).encode() + b"\n", socket.MSG_NOSIGNAL)
        return json.loads(answer.read())
