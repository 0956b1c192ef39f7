"""What an agent and its worker say to each other. `marshal` carries each of these as a plain tuple."""

from __future__ import annotations

from typing import NamedTuple

MESSAGE_BYTES = 262_144
#: A variable of jobs that name an interpreter by its path: the version of Python that has pickled their functions.
CALLER_PYTHON = "DEPALMA_CALLER_PYTHON"


class WorkerTask(NamedTuple):
    """A task, as the agent sends it."""

    job: int
    task: int
    attempt: int
    fence: int
    argument: bytes | None
    path: str  #: the file with the argument, if it is large
    item: int  #: its place in that file; -1 = all of it
    inputs: str  #: a directory that becomes the scratch directory
    keep_scratch: str  #: where the scratch directory goes at the end; empty = to the trash
    variables: dict[str, str]
    job_key: int  #: of the `WorkerJob`
    source_results: bytes = b""  #: see `shipping/source_results.py`


class Outcome(NamedTuple):
    """How a task has ended."""

    inline: bytes | None = None  #: the pickle of its value or exception, if that is small
    digest: str = ""  #: the name of the file with the pickle otherwise
    size_bytes: int = 0
    error: str = ""  #: empty if it succeeded
    exit_code: int | None = None  #: this and the signal: of an isolated task whose process died
    signal: int | None = None
    error_code: str = ""
    system_exit: int | None = None  #: the code of `sys.exit`, which fails a call but may follow a good save
