"""Downloads the result of a task."""

from __future__ import annotations

from depalma.client.api_call import ApiCall
from depalma.client.http.transport import BYTES, Request, Response
from depalma.client.routes import jobs
from depalma.model import Payload


def blob(payload: Payload) -> ApiCall[bytes | bytearray | memoryview]:
    """Returns the bytes of a payload. Those of a blob are writable, so that arrays can keep them as their memory.

    Errors: Rejected (unknown_blob); DepalmaError if they are not what the digest says.
    """
    if not payload.digest:
        return payload.inline
    from depalma.client.transfers import blobs  # loads the hash library

    return (yield from blobs.download_whole(payload))


def bytes_of(task: str) -> ApiCall[bytes]:
    """Returns the result of a finished task. Errors: Rejected (not_finished, no_result, result_gone, unknown_task)."""
    answer = yield _request_for_result(task)
    return bytes((yield from blob(_payload_in(answer))))


def _request_for_result(task: str) -> Request:
    """Returns the request for a task's result.

    An inline result comes whole. Of a blob only one byte is requested, since the headers give the digest by which it is
    then downloaded and verified.
    """
    return Request("GET", f"{jobs.task_path(task)}/result", accept=BYTES, headers=(("Range", "bytes=0-0"),))


def _payload_in(answer: Response) -> Payload:
    """Returns the result that a response names by digest in its headers, or carries inline as its body."""
    if "depalma-digest" in answer.headers:
        return Payload(digest=answer.headers["depalma-digest"], size_bytes=int(answer.headers["depalma-size"]))
    return Payload(inline=answer.body)
