"""Turns what a call has returned or raised into the outcome that its worker sends to the agent."""

from __future__ import annotations

import os
import pickle
from contextlib import suppress
from os import getpid, urandom  # by name: a task may patch the module

from depalma.agent.workers.messages import Outcome
from depalma.model.attempts.in_task import OUTPUT_NOT_WRITTEN
from depalma.shipping import results

_INLINE_BYTES = 4096  # = model.INLINE_LIMIT_BYTES, which would cost an import of msgspec


def pack(root: str, *pieces: results.Data) -> Outcome:
    """Returns a pickled result, or where it was put below the agent's directory if it is large. Errors: OSError."""
    size_bytes = sum(map(len, pieces))
    if size_bytes <= _INLINE_BYTES:
        return Outcome(inline=b"".join(pieces), size_bytes=size_bytes)
    name = urandom(32).hex()  # It looks like a digest. The agent computes the real one.
    path = f"{root}/blobs/out/{name}"
    unfinished = f"{path}.{getpid()}"
    try:
        with open(unfinished, "wb") as file:
            file.writelines(pieces)
        os.rename(unfinished, path)
    except OSError:
        with suppress(OSError):
            os.unlink(unfinished)
        raise
    return Outcome(digest=name, size_bytes=size_bytes)


def pack_exception(root: str, problem: BaseException, error: str, limit_bytes: int) -> Outcome:
    """Packs an exception whose traceback is `error`."""
    try:
        return pack(root, results.dump_error(problem, limit_bytes))
    except OSError:
        # The disk is full; a short exception that says the same needs none.
        return pack(root, pickle.dumps(RuntimeError(error.rstrip().rsplit("\n", 1)[-1][:900])))


def with_lost_output(outcome: Outcome, reason: str) -> Outcome:
    """Fails a task whose output is incomplete, since its function saw no error. One that has failed keeps its cause."""
    message = f"{OUTPUT_NOT_WRITTEN}: {reason}"
    if outcome.error:
        return outcome._replace(error=f"{message}\n{outcome.error}")  # Summaries show the last line.
    return Outcome(error=message, error_code="bad_outputs")


def with_open_output(root: str, outcome: Outcome, name: str) -> Outcome:
    """Fails a call that has left an output open for writing. One that has failed keeps its cause."""
    if outcome.error:
        return outcome
    error = (
        f"the output {name!r} may be cut: it was still open for writing when the call ended, and leaves with that "
        "call; open and close it in each call, or pass isolate=True"
    )
    return failed_instead(root, outcome, error)


def failed_instead(root: str, outcome: Outcome, error: str) -> Outcome:
    """Drops the value of a call whose files are not in order, and returns its failure."""
    if outcome.digest:
        with suppress(OSError):
            os.unlink(f"{root}/blobs/out/{outcome.digest}")
    return Outcome(error=error, error_code="bad_outputs")


def exit_code_of(problem: BaseException) -> int | None:
    """Returns the code with which a SystemExit would end a program; None for any other exception."""
    if not isinstance(problem, SystemExit):
        return None
    if problem.code is None:
        return 0
    return int(problem.code) % 256 if isinstance(problem.code, int) else 1
