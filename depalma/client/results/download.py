"""Downloads the result of a task, and has it computed again if it was only on a host that has lost it."""

from __future__ import annotations

import time

from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.http.transport import BYTES, Request, Response
from depalma.client.jobs import calls
from depalma.client.results.task_outcome import Downloaded
from depalma.client.routes import jobs
from depalma.errors import JobLost, Rejected
from depalma.model import FINAL_STATES, Payload, TaskView
from depalma.model.protocols.results import TaskResult


def download(job: int, result: TaskResult, timeout_s: float | None = None) -> ApiCall[Downloaded]:
    """Downloads the bytes of a task's result.

    If the only host that had them has lost them, the task runs again. The result is then that of the new attempt, which
    may have failed. Errors: TimeoutError if that takes longer than `timeout_s`, JobLost if the task cannot run again.
    """
    deadline = None if timeout_s is None else time.monotonic() + timeout_s
    while result.result is not None:
        try:
            return Downloaded(result, (yield from blob(result.result)))
        except Rejected as error:
            if error.code != "unknown_blob" or not result.on_host_only:
                raise
        result = yield from _computed_again(f"{job}.{result.task}", deadline)
    return Downloaded(result, None)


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


def _computed_again(task: str, deadline: float | None) -> ApiCall[TaskResult]:
    """Waits until a task whose result was lost has run again, and returns the new result.

    Asking the leader for a lost result is what queues the task.
    """
    while True:
        view = yield from _when_final(task, deadline)
        try:
            answer = yield _request_for_result(task)
        except Rejected as error:
            if error.code == "result_gone":
                raise JobLost(str(error)) from None
            if error.code == "no_result" and view.state != "succeeded":
                return _result_of(view, None)
            if error.code not in ("not_finished", "no_result"):
                raise
            continue
        if answer.headers["depalma-state"] != view.state:  # Another attempt has ended between the two requests.
            continue
        return _result_of(view, _payload_in(answer))


def _when_final(task: str, deadline: float | None) -> ApiCall[TaskView]:
    """Long-polls a task until it has ended, and returns its view. Errors: TimeoutError after the deadline."""
    while True:
        left_s = calls.SLICE_S if deadline is None else deadline - time.monotonic()
        if left_s <= 0:
            raise TimeoutError(f"the result of task {task} was lost, and is still being computed again")
        view = decoded((yield from jobs.task_when_over(task, min(calls.SLICE_S, left_s))), TaskView)
        if view.state in FINAL_STATES:
            return view


def _result_of(view: TaskView, payload: Payload | None) -> TaskResult:
    """Returns the `TaskResult` of a task that was computed again, from its view and its new payload.

    Only results that stay on their host are computed again, so a successful one is marked `on_host_only`.
    """
    return TaskResult(
        view.index,
        view.state,
        view.exit_code,
        view.signal,
        view.error,
        payload,
        view.host,
        view.attempt,
        view.error_code,
        on_host_only=view.state == "succeeded",
    )
