"""/v1/submissions: the WebSocket over which clients of 0.3 and 0.4 submit jobs and tasks. Later clients use POST.

The socket is closed at any refusal, without a reason. The client then asks again by HTTP, with the same key.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

import msgspec
from aiohttp import WSMsgType, web

from depalma.api.context import Api
from depalma.api.problems import Problem
from depalma.api.request_parsing import checked_key
from depalma.api.route import Mode, Permission, Route
from depalma.api.routes.jobs import add_to, create
from depalma.api.schemas import TasksToAdd
from depalma.blobs.service import BadBlob, NoMajority, UnknownBlob
from depalma.consensus import ConsensusError
from depalma.errors import Rejected
from depalma.leader.change_notifier import LEADER
from depalma.model import JobSpec
from depalma.model.names import with_normalised_names
from depalma.model.wire import MAX_SUBMISSION_BYTES, SUBMISSIONS_PATH, Submission, SubmissionAnswer
from depalma.state.request_dedup import with_seen

#: A socket over which nothing came is closed after one or two of these periods.
IDLE_S = 30.0
_submission = msgspec.msgpack.Decoder(Submission)
_spec = msgspec.msgpack.Decoder(JobSpec)
_tasks = msgspec.msgpack.Decoder(TasksToAdd)
_encoder = msgspec.msgpack.Encoder()
_UNREADABLE = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
_REFUSALS = (Problem, Rejected, ConsensusError, BadBlob, NoMajority, UnknownBlob, OSError)


class _Socket:
    """One client's socket. It lasts while it is used, and this master leads."""

    def __init__(self, api: Api, websocket: web.WebSocketResponse) -> None:
        self._api = api
        self._websocket = websocket
        self._was_used = False

    async def serve(self) -> None:
        """Answers submissions until the socket closes. Any refusal ends the socket, and the client retries by HTTP."""
        watch = asyncio.create_task(self._close_when_over())
        try:
            with suppress(*_UNREADABLE, *_REFUSALS):
                while (message := await self._websocket.receive()).type is WSMsgType.BINARY:
                    self._was_used = True
                    await self._websocket.send_bytes(await self._answer(_submission.decode(message.data)))
        finally:
            watch.cancel()

    async def _answer(self, submission: Submission) -> bytes:
        """Creates a job, or adds tasks to the job that the submission names, and returns the encoded answer."""
        api = self._api
        request_id = with_seen(api.caller.scoped(checked_key(submission.key)), submission.seen)
        if job := submission.job:
            first, version = await add_to(api, job, _tasks.decode(submission.body), request_id)
        else:
            spec = with_normalised_names(_spec.decode(submission.body))
            (job, version), first = await create(api, spec, request_id, submission.session), spec.first_index
        return _encoder.encode(SubmissionAnswer(job, first, version))

    async def _close_when_over(self) -> None:
        """Closes the socket when this master stops or loses leadership, or after IDLE_S without a submission."""
        api = self._api
        while True:
            self._was_used = False
            is_over = await api.services.notifier.wait_until(lambda: api.stopping or not api.leads, (LEADER,), IDLE_S)
            if is_over or not self._was_used:
                await self._websocket.close()
                return


async def connect(api: Api, request: web.Request) -> web.StreamResponse:
    """Serves a client's socket until it ends."""
    limit_bytes = min(MAX_SUBMISSION_BYTES, api.services.config.settings.max_body_bytes)
    websocket = web.WebSocketResponse(max_msg_size=limit_bytes, compress=False, timeout=1.0)
    if not websocket.can_prepare(request):
        raise Problem("bad_field", f"{request.path} is a WebSocket: send the headers of an upgrade")
    await websocket.prepare(request)
    await _Socket(api, websocket).serve()
    return websocket


ROUTES = (
    Route("GET", SUBMISSIONS_PATH, Permission.SUBMIT, connect, Mode.LEADER, "Submit jobs and tasks (WebSocket)",
          other_statuses=(101,)),
)  # fmt: skip
