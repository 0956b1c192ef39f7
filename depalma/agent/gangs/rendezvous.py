"""An agent's part in the rendezvous of a job over several hosts (`model/attempts/rendezvous.py`)."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
from collections.abc import Callable, Sequence
from ipaddress import ip_address

import psutil
from msgspec.structs import replace

from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.needs import RendezvousNeed
from depalma.agent.ports.free_ports import free_port
from depalma.model.attempts.rendezvous import Endpoint, Offer, Probe, Roster, Unreachable
from depalma.model.protocols.agents import AskMember, FromAgent, MemberState, RendezvousOffer, RendezvousStep
from depalma.model.submission.arrays import MAX_HOSTS

log = logging.getLogger(__name__)

#: Long enough for three lost packets in a row, or for an agent on a busy machine.
PROBE_S = 10.0
#: An offer is repeated so often, since the leader may have changed.
_AGAIN_S = 1.0
#: Outcomes that the member's program has not caused.
_FORCED = ("moved", "lost", "timed_out")
#: Each address that fails may cost the whole time limit of a probe.
_MOST_OFFERED = 6


class Rendezvous:
    """Carries out Prepare for rendezvous. `send` takes frames for the leader, and drops them if there is none."""

    def __init__(
        self,
        core: AgentCore,
        preferred_addresses: Callable[[], Sequence[str]],
        send: Callable[[FromAgent], object],
        deliver: Callable[[ev.AnyEvent], None],
    ) -> None:
        self._core = core
        self._preferred_addresses = preferred_addresses
        self._send = send
        self._deliver = deliver
        self._probes: dict[ev.LocalAttempt, asyncio.Queue[Probe]] = {}

    async def prepare(self, need: RendezvousNeed) -> None:
        """Exchanges addresses with the other members of a gang, until the attempt that waits has started or ended.

        `need` is the core's record of what the attempt waits for before it can start.
        """
        for attempt in self._core.needs.get(need) or ():
            self._probes[attempt] = asyncio.Queue()
            try:
                with contextlib.ExitStack() as listeners:
                    await self._meet(attempt, await self._listen(attempt, listeners))
            except OSError as error:
                self._fail(attempt, f"its host cannot listen for the other members: {error}")
            finally:
                del self._probes[attempt]
        self._deliver(ev.Unprepared(need, "the attempt has ended"))  # so that the core forgets the need

    def take(self, frame: RendezvousStep | AskMember) -> None:
        """Answers the leader's question about a gang member, or carries out its next step of the rendezvous."""
        attempt = self._core.attempts.get(frame.attempt)
        if isinstance(frame, AskMember):
            self._send(self._state(frame, attempt))
        elif attempt is not None and attempt in self._probes and attempt.argument.fence == frame.fence:
            match frame.step:
                case Probe():
                    self._probes[attempt].put_nowait(frame.step)
                case Roster():
                    self._deliver(ev.Prepared(attempt.rendezvous_need, roster=frame.step))
                case Unreachable(problem):
                    self._fail(attempt, problem)

    def _state(self, question: AskMember, attempt: ev.LocalAttempt | None) -> MemberState:
        """Returns a member's roster, and whether it is leaving for a cause outside its program, such as a move."""
        if attempt is None:
            report = self._core.pending.get(question.attempt)
            return MemberState(question.request, None, report is not None and report.outcome in _FORCED)
        is_leaving = attempt.forced_outcome in _FORCED or attempt.notice is not None
        return MemberState(question.request, attempt.argument.roster, is_leaving)

    def _fail(self, attempt: ev.LocalAttempt, problem: str) -> None:
        self._deliver(ev.Unprepared(attempt.rendezvous_need, problem, for_good=True, error_code="unreachable"))

    async def _listen(self, attempt: ev.LocalAttempt, listeners: contextlib.ExitStack) -> Offer:
        """Listens for the other members' probes on each address of this host, and returns the offer of those.

        The offer also names two free ports for the program. Errors: OSError.
        """

        def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(_greeting(attempt, attempt.rank))
            writer.close()

        # Probes use a port of their own. On the program's port, TIME_WAIT would prevent binding for a minute.
        port, endpoints = free_port(), []
        is_probed = attempt.job.spec.hosts > 1  # A lone member only finds out which addresses it can bind.
        for address in _offered_addresses(self._preferred_addresses()):
            try:
                server = await asyncio.start_server(greet, address, port, backlog=MAX_HOSTS, start_serving=is_probed)
            except OSError as error:
                log.warning("%s is not offered to the other members of a gang: %s", address, error)
            else:
                listeners.callback(server.close)
                endpoints.append(Endpoint(attempt.rank, address, port))
        return Offer(tuple(endpoints), free_port(), free_port())

    async def _meet(self, attempt: ev.LocalAttempt, offer: Offer) -> None:
        """Repeats this member's offer to the leader, and probes other members, until the attempt starts or ends."""
        tried: dict[Endpoint, str] = {}
        while attempt.state == "preparing" and self._core.attempts.get(attempt.ref) is attempt:
            self._send(RendezvousOffer(attempt.ref, attempt.argument.fence, replace(offer, tried=tuple(tried.items()))))
            try:
                async with asyncio.timeout(_AGAIN_S):
                    probe = await self._probes[attempt].get()
            except TimeoutError:
                continue
            new = [each for each in probe.endpoints if each.rank != attempt.rank and each not in tried]
            errors = await asyncio.gather(*(_try(each, _greeting(attempt, each.rank)) for each in new))
            tried.update(zip(new, errors, strict=True))


def _greeting(attempt: ev.LocalAttempt, rank: int) -> bytes:
    """Returns the line by which a member identifies itself to a probe.

    A successful connection proves nothing, since addresses repeat: all hosts with Docker have 172.17.0.1.
    """
    return b"depalma job %d fence %d rank %d\n" % (attempt.job.id, attempt.argument.fence, rank)


async def _try(endpoint: Endpoint, greeting: bytes) -> str:
    """Probes another member's endpoint. Returns why the expected greeting did not come; empty if it did."""
    try:
        async with asyncio.timeout(PROBE_S):
            reader, writer = await asyncio.open_connection(endpoint.address, endpoint.port)
            with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError):
                if await reader.readexactly(len(greeting)) == greeting:
                    return ""
    except TimeoutError:
        return f"no answer within {PROBE_S:g} s; a firewall may drop the packets"
    except OSError as error:
        return os.strerror(error.errno).lower() if error.errno else str(error)
    return "another program answers there"


# ------------------------------------------------------------
# The network addresses of this host.


def interfaces() -> dict[str, str]:
    """Returns the interface of each address."""
    return {
        entry.address: name
        for name, entries in psutil.net_if_addrs().items()
        for entry in entries
        if entry.family in (socket.AF_INET, socket.AF_INET6)
    }


def _offered_addresses(preferred: Sequence[str]) -> list[str]:
    """Returns where other hosts may reach this one: those of `preferred` that it has, then IPv4, then IPv6."""
    own = interfaces()
    others = [each for each in own if not (ip_address(each).is_loopback or ip_address(each).is_link_local)]
    ordered = [each for each in preferred if each in own] + sorted(others, key=lambda each: ip_address(each).version)
    return list(dict.fromkeys(ordered))[:_MOST_OFFERED]
