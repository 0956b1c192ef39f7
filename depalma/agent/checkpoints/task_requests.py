"""The socket at which the processes of a task ask for a commit, and whether they should stop."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

import msgspec

from depalma.agent.checkpoints.committer import Committer
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.task_access import TaskAccessServer, peer_pid
from depalma.model.attempts.in_task import SOCKET_SUFFIX
from depalma.model.data.checkpoints import AgentAnswer, CommitRequest, EndingRequest, TaskRequest, WarningRequest

_REQUEST_S, _REQUEST_BYTES = 5.0, 1024
_decoder: msgspec.json.Decoder[TaskRequest] = msgspec.json.Decoder(TaskRequest)


class TaskRequests:
    """Takes one line of JSON on each connection, and answers it."""

    def __init__(
        self,
        core: AgentCore,
        committer: Committer,
        access: TaskAccessServer,
        deliver: Callable[[ev.AnyEvent], None],
    ) -> None:
        self._core = core
        self._committer = committer
        self._access = access
        self._deliver = deliver

    async def serve(self, socket_name: str) -> None:
        """Answers tasks' commit requests and `should_stop()` polls on an abstract Unix socket, until cancelled."""
        server = await asyncio.start_unix_server(
            self._serve_one, f"\0{socket_name}{SOCKET_SUFFIX}", limit=_REQUEST_BYTES
        )
        with contextlib.closing(server):  # not `serve_forever`, which would wait for commits at the agent's end
            await asyncio.Event().wait()

    async def _serve_one(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # A task that gets no answer asks again, also when this agent is ending.
        unanswered = contextlib.suppress(OSError, ValueError, msgspec.MsgspecError, asyncio.CancelledError)
        with contextlib.closing(writer), unanswered:
            async with asyncio.timeout(_REQUEST_S):
                request = _decoder.decode(await reader.readline())
            answer = await self._answer(request, peer_pid(writer.get_extra_info("socket")))
            writer.write(msgspec.json.encode(answer))

    async def _answer(self, request: TaskRequest, pid: int) -> AgentAnswer:
        """Answers a request. Only the attempt's own processes can have an effect."""
        if isinstance(request, EndingRequest):
            ref = (await self._access.attempts_by_process()).get(pid)
            return AgentAnswer(should_stop=ref in self._core.attempts and self._core.attempts[ref].is_being_ended)
        attempt = self._core.attempts.get(request.attempt)
        if isinstance(request, WarningRequest) and attempt is not None and attempt.polls and not attempt.should_stop:
            return AgentAnswer()  # nearly all requests; they decide nothing, so it does not matter who asks
        if attempt is None or (await self._access.attempts_by_process()).get(pid) != attempt.ref:
            return AgentAnswer("this process is not part of a running task")
        if isinstance(request, CommitRequest):
            return AgentAnswer(await self._committer.on_request(request.attempt, request.asked_ns))
        self._deliver(ev.Polled(request.attempt))
        return AgentAnswer(should_stop=attempt.should_stop)
