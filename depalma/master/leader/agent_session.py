"""The leader's end of one agent's connection: outgoing frames, pending queries, and what the agent was told."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable

from aiohttp import WSCloseCode, web

from depalma.model import AttemptRef, HostFacts, Load
from depalma.model.attempts.faults import Fault
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.machines.hosts import HealthReport, HostProblem
from depalma.model.machines.owner_policy import HostPause, OwnerPolicy
from depalma.model.machines.releases import RELEASE, release_of
from depalma.model.output.progress import TaskSample
from depalma.model.protocols import agents as protocol
from depalma.model.protocols.agents import Answer, Refused, RendezvousOffer, ReportsCommitted, ToAgent

log = logging.getLogger(__name__)

#: An agent that leaves this many bytes unread is disconnected, to save memory.
OUTBOX_LIMIT_BYTES = 64 * 1024 * 1024
#: A sender of much data continues once less than this is queued.
QUEUED_BYTES = 8 * 1024 * 1024
#: Confirmations of reports are collected for this long.
CONFIRM_S = 0.05


class NotAdmitted(Exception):
    """The agent is not admitted; `refusal` is the frame that tells it why."""

    def __init__(self, refusal: Refused) -> None:
        super().__init__(refusal.reason)
        self.refusal = refusal


class AgentSession:
    """Sends frames in the order of `send`, from one writing task; does not use the state."""

    def __init__(self, host: str, incarnation: str, facts: HostFacts, websocket: web.WebSocketResponse) -> None:
        self.host = host
        self.incarnation = incarnation
        self.facts = facts
        self.is_outdated = release_of(facts.version) < RELEASE  #: it may only finish the tasks that it has
        self.load = Load()
        #: the agent has yet to list its GPUs; those in the state may be what an earlier agent saw
        self.awaits_cards = facts.finds_cards
        self.samples: tuple[TaskSample, ...] = ()  #: the latest measurements of its running attempts
        self.free_slots = facts.slots
        #: the rendezvous offers of gang members that have not been answered
        self.offers: dict[AttemptRef, RendezvousOffer] = {}
        self.sent_jobs: dict[int, int] = {}  #: by job, the revision of the template that this connection has had
        #: the sent jobs that have private workers, until they have ended
        self.with_private_workers: dict[int, tuple[str, str]] = {}  #: user and `worker_owner`
        self.code_sent = 0  #: the last code index that was sent over this connection
        self.code_sent_whole = False  #: the whole code log was sent, because the host had another tree
        self.killed: dict[tuple[AttemptRef, str], StopOrder] = {}  #: the orders that were sent, by attempt and outcome
        self.preempted_for: dict[AttemptRef, int] = {}  #: of some of these attempts, the job that needs their room
        self.faults: dict[AttemptRef, Fault] = {}  #: of the attempts that the leader takes back because of a fault
        self.slots_told = 0  #: in the last welcome
        self.policy_told = OwnerPolicy()  #: in the last welcome
        self.pause_told: HostPause | None = None  #: in the last welcome
        self.retired_workers: frozenset[AttemptRef] = frozenset()  #: the kept workers that it was told to end
        self.waiting: tuple[AttemptRef, ...] = ()  #: the attempts that the agent was told wait for their own tasks
        self.suspended: set[int] = set()  #: the jobs that the agent was told are suspended
        self.no_ahead_until = 0.0  #: the agent returned waiting tasks, so it gets none ahead before this loop time
        self.leaving = False  #: the agent stops, and gets no more work
        self.health = HealthReport(0.0)  #: from the last hello or heartbeat
        self.clock_ahead_s = 0.0  #: how far the host's clock is ahead of the leader's
        self.unhealthy: HostProblem | None = None  #: why it gets no work
        self.chosen_last = False  #: jobs fail there, and nothing shows yet how they fare elsewhere
        self._websocket = websocket
        self._outbox: list[bytes] = []
        self._outbox_bytes = 0
        self._unconfirmed: list[AttemptRef] = []  #: committed reports that the agent is yet to be told of
        self._has_work = asyncio.Event()  #: wakes `write_outbox`: a frame is queued
        self._outbox_taken = asyncio.Event()  #: the outbox is being written, or the session is over
        self._is_over = False
        self._answers: dict[int, asyncio.Future[Answer]] = {}  #: the pending queries, by request number
        self._next_request = 0

    def send(self, frame: ToAgent) -> None:
        """Queues a frame. Closes the session if the agent does not read."""
        data = protocol.encode(frame)
        self._outbox.append(data)
        self._outbox_bytes += len(data)
        if self._outbox_bytes > OUTBOX_LIMIT_BYTES:
            log.warning("host %s does not read its messages; closing its connection", self.host)
            self._outbox.clear()
            self.close()
        self._has_work.set()

    def confirm(self, refs: Iterable[AttemptRef], *, at_once: bool) -> None:
        """Tells the agent that its reports of these attempts are committed, so that it need not repeat them.

        Unless `at_once`, confirmations are collected for CONFIRM_S and sent in one frame.
        """
        if not (at_once or self._unconfirmed):
            asyncio.get_running_loop().call_later(CONFIRM_S, self._send_confirmations)
        self._unconfirmed += refs
        if at_once:
            self._send_confirmations()

    def _send_confirmations(self) -> None:
        """Sends the collected confirmations of committed reports in one frame."""
        if self._unconfirmed:
            self.send(ReportsCommitted(tuple(self._unconfirmed)))
            self._unconfirmed.clear()

    async def has_written(self) -> None:
        """Waits until little is queued. A sender of much data calls this, since a full outbox disconnects the agent."""
        while self._outbox_bytes > QUEUED_BYTES and not self._is_over:
            self._outbox_taken.clear()
            await self._outbox_taken.wait()

    async def write_outbox(self) -> None:
        """Writes queued frames until cancelled or disconnected."""
        with contextlib.suppress(ConnectionError):
            while not self._websocket.closed:
                await self._has_work.wait()
                self._has_work.clear()
                await self._write()

    async def _write(self) -> None:
        """Writes the outbox."""
        frames, self._outbox, self._outbox_bytes = self._outbox, [], 0
        self._outbox_taken.set()
        for data in frames:
            await self._websocket.send_bytes(data)

    def close(self) -> None:
        """Closes the connection; the reading side then cleans up."""
        closing = asyncio.ensure_future(self._websocket.close(code=WSCloseCode.GOING_AWAY))
        # Retrieving the exception keeps asyncio from reporting it as unhandled.
        closing.add_done_callback(lambda done: done.cancelled() or done.exception())

    def dismiss(self, refusal: Refused) -> None:
        """Sends the agent the reason and closes the connection."""
        dismissing = asyncio.ensure_future(self._dismiss(protocol.encode(refusal)))
        dismissing.add_done_callback(lambda done: done.cancelled() or done.exception())

    async def _dismiss(self, data: bytes) -> None:
        with contextlib.suppress(ConnectionError):
            await self._websocket.send_bytes(data)
        await self._websocket.close()

    def forget_kills(self, refs: Iterable[AttemptRef]) -> None:
        """Drops the records of kills and faults for attempts that have ended.

        They would otherwise pile up, since a connection may last for years.
        """
        if self.killed:
            over = frozenset(refs)
            self.killed = {each: order for each, order in self.killed.items() if each[0] not in over}
            self.preempted_for = {ref: job for ref, job in self.preempted_for.items() if ref not in over}
            self.faults = {ref: fault for ref, fault in self.faults.items() if ref not in over}

    async def ask(self, question: Callable[[int], ToAgent]) -> Answer:
        """Sends `question(request id)` and returns the agent's answer. Errors: ConnectionError."""
        self._next_request += 1
        number = self._next_request
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._answers[number] = answer
        try:
            self.send(question(number))
            return await answer
        finally:
            del self._answers[number]

    def answered(self, frame: Answer) -> None:
        """Passes an answer to its caller, or drops it if it is late."""
        waiting = self._answers.get(frame.request)
        if waiting is not None and not waiting.done():
            waiting.set_result(frame)

    def abandon(self) -> None:
        """Fails all pending queries and sends: the connection is closed."""
        self._is_over = True
        self._outbox_taken.set()
        for waiting in self._answers.values():
            if not waiting.done():
                waiting.set_exception(ConnectionError(f"host {self.host} disconnected"))
