"""The output of a task as it is written, as iterators over what `client/output/task_output.py` reads."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from depalma.client.output.task_output import AttemptOutput, OutputFollower, Say
from depalma.ctl.failures import Failure
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.errors import Rejected


class OutputChunk(NamedTuple):
    """Bytes that one attempt wrote."""

    attempt: int
    data: bytes


def cleaned(say: Say) -> Say:
    """Wraps `say` so that it escapes control characters, since texts from the cluster must not control the terminal."""
    return lambda text: say(clean(text))


def follow_task(
    session: CliSession, task: str, stream: str, *, silent: bool = False, **selection: Any
) -> Iterator[OutputChunk]:
    """Yields what a task writes until it ends; `selection` is for `OutputFollower`.

    Errors: NoLeader; Rejected, also at the end of output that had a gap.
    """
    follower = OutputFollower(task, stream, note=_ignore if silent else cleaned(session.narrate), **selection)
    session.be_patient()
    while data := session.run(follower.read()):
        yield OutputChunk(follower.attempt, data)


def follow_attempt(
    session: CliSession, task: str, stream: str, attempt: int, missing: Say, offset: int = 0
) -> Iterator[OutputChunk]:
    """Yields what one attempt writes, from an offset to its end, and then tells `missing` of a gap.

    Errors: Failure if its host stays out of reach.
    """
    output = AttemptOutput(task, stream, attempt, offset)
    try:
        while data := session.run(output.follow()):
            yield OutputChunk(attempt, data)
    except Rejected as error:
        if error.code != "log_unavailable":
            raise
        raise Failure(str(error), code=error.code) from error
    if output.gap:
        missing(clean(output.gap))


def _ignore(_text: str) -> None:
    pass  # A silent follower discards its notes.
