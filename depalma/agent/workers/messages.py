"""What an agent and its worker say to each other. `marshal` carries each of these as a plain tuple."""

from __future__ import annotations

import socket
from array import array
from typing import Any, NamedTuple

MESSAGE_BYTES = 262_144
#: For the calls of a pilot: how much of a call, of a value and of output a message takes, and the largest exception.
CALL_INLINE_BYTES, CALL_OUTPUT_BYTES, EXCEPTION_BYTES = 65_536, 32_768, 64 * 1024 * 1024
#: The kernel passes at most 253 with one message.
DESCRIPTORS_AT_ONCE = 250
_CLOSE_ON_EXEC = int(socket.MSG_CMSG_CLOEXEC)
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


class PilotCall(NamedTuple):
    """A call for a pilot. The descriptors of its large values come with it, or with messages of `None` before it."""

    #: its pickle, its `source_results`, and the names of the descriptors; empty = that is in one more descriptor
    body: bytes
    descriptor_count: int
    room_bytes: int  #: A larger result goes to a file.
    sends_output: bool


class CallAnswer(NamedTuple):
    """How a pilot's call has ended. A value that has stayed in memory comes as a descriptor."""

    outcome: tuple[Any, ...]
    output: tuple[bytes, bytes] | None
    left_files: list[str]  #: some of the names that it has left in its scratch directory
    is_last: bool  #: The pilot's log has grown too long for a message, so the pilot ends and hands it over.


def receive(sock: socket.socket, buffer: memoryview, most_descriptors: int) -> tuple[memoryview, list[int]]:
    """Reads a message into a buffer, and returns it with the descriptors that came with it. Errors: OSError."""
    size_bytes, extras, _, _ = sock.recvmsg_into([buffer], socket.CMSG_LEN(4 * most_descriptors), _CLOSE_ON_EXEC)
    return buffer[:size_bytes], [descriptor for _, _, data in extras for descriptor in array("i", data)]
