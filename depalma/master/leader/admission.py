"""Decides whether a connecting agent may act for its host.

Admitting a new agent ends the host's previous incarnation, whose tasks are then assigned elsewhere at once. If the old
agent still runs them (on another machine with the same name, on a cloned machine, or behind a broken connection), they
run twice. So a new agent is admitted at once only if it names the old incarnation as over, which it knows only on the
same machine, and the old agent sends no heartbeats. Any other is refused until the old lease and its margin have
passed. Making every new agent wait that long would be safe too, but would cost each ordinary restart a whole lease. See
"Two machines with one name" in DESIGN.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import NamedTuple

import msgspec
from aiohttp import WSMsgType, web
from msgspec.structs import replace

from depalma import __version__
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.master.leader.agent_session import AgentSession, NotAdmitted
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.leases import Leases
from depalma.master.leader.renamed_hosts import former_names, hand_over
from depalma.master.state.commands import HostRecovered, HostUp
from depalma.master.state.hosts import Host
from depalma.master.state.printable_text import moment
from depalma.model import HostFacts
from depalma.model.machines.releases import RELEASE, is_served, release_name
from depalma.model.protocols import agents as protocol
from depalma.model.protocols.agents import NOT_RECORDED_YET, Hello, Refused

HELLO_TIMEOUT_S = 5.0
#: A refused agent that has not asked again for so long is gone.
CLONE_S = 30.0
#: The agent of an unknown host exits when it is refused, so the refusal is reported for a day.
_TURNED_AWAY_S, _MOST_TURNED_AWAY = 86400.0, 100
_UNKNOWN_TASKS = Refused("this host has tasks that these masters do not know")


class _Refusals(NamedTuple):
    """The refusals of an agent that has to wait for the end of a lease."""

    first_at: float  #: by the wall clock
    last_s: float  #: by the leader's own clock
    is_for_unknown_tasks: bool


def stranger(host: str) -> Refused:
    """Returns the refusal for an agent whose host is not in the cluster."""
    return Refused(f"host {host!r} is not in the cluster; add it with: depalmactl host add {host}", stop=True)


async def receive_hello(websocket: web.WebSocketResponse, host: str, *, joined: bool = False) -> Hello:
    """Returns the hello with which an agent must begin, after checking its release and that it names `host`.

    `joined` says that the agent has credentials of its own, and overwrites what the hello claims. Errors: NotAdmitted.
    """
    try:
        async with asyncio.timeout(HELLO_TIMEOUT_S):
            message = await websocket.receive()
        frame = protocol.decode_from_agent(message.data) if message.type is WSMsgType.BINARY else None
    except TimeoutError:
        raise NotAdmitted(Refused(f"no hello within {HELLO_TIMEOUT_S} s")) from None
    except msgspec.MsgspecError as error:
        raise NotAdmitted(Refused(f"the hello cannot be read: {error}", stop=True)) from error
    if not isinstance(frame, Hello):
        raise NotAdmitted(Refused("the first frame must be a hello"))
    if not is_served(frame.facts.version):
        raise NotAdmitted(_wrong_release(frame.facts.version))
    if frame.host != host:
        raise NotAdmitted(Refused(f"the hello names host {frame.host!r}, the request {host!r}", stop=True))
    facts = frame.facts
    return replace(frame, facts=replace(facts, identity=replace(facts.identity, joined=joined)))


def _wrong_release(version: str) -> Refused:
    """Refuses an agent that cannot be served, but without `stop`, at which the agent would kill its tasks."""
    advice = f"install {release_name(RELEASE)} here and restart it, or run `depalmactl cluster up`; its data is kept"
    return Refused(f"this agent is {version[:20]}, and the cluster {__version__}; {advice}")


class Admission:
    """Admits agents while this master leads. `by_host`: the connected agents."""

    def __init__(self, context: LeaderContext, leases: Leases, by_host: Mapping[str, AgentSession]) -> None:
        self._context = context
        self._leases = leases
        self._by_host = by_host
        self._recording: dict[str, str] = {}  #: host → the incarnation that is being recorded for it
        self._clones: dict[str, tuple[str, float]] = {}  #: host → address of a second agent, and when it last asked
        self._refusals: dict[str, _Refusals] = {}  #: by host
        self._turned_away: dict[str, float] = {}  #: unknown hosts, and when their agents last asked

    def turned_away(self) -> list[str]:
        """Returns the unknown hosts whose agents have asked lately, except those that are known to be removed."""
        state, since = self._context.state, self._context.clock() - _TURNED_AWAY_S
        names = (name for name, at in self._turned_away.items() if at > since)
        return sorted(name for name in names if name not in state.hosts and name not in state.removed)

    def clones(self) -> dict[str, str]:
        """Returns the hosts whose name a second agent asks for while the first is connected, with its address."""
        since = self._context.clock() - CLONE_S
        # The connection of a machine that has lost its power stays open, so its next agent looks like a clone at first.
        return {host: address for host, (address, at) in self._clones.items() if at > since and not self.waiting(host)}

    def waiting(self, name: str) -> str:
        """Returns advice for the operator if a host's agent is being refused, and otherwise an empty string.

        That is so if the agent has tasks that the state does not know, or waits for the lease of a silent predecessor.
        """
        host, since = self._context.state.hosts.get(name), self._refused_since(name)
        if since is None or host is None:
            return ""
        if self._refusals[name].is_for_unknown_tasks:
            return (
                f"the agent of {name} has tasks that these masters do not know, and joins when their leases end; "
                "if the masters have lost their state, put it back or restore a backup with --force; "
                "otherwise stop that agent and start it again"
            )
        if not host.is_silent:
            return ""
        return (
            f"a new agent of {name} has been waiting since {moment(since)}; "
            f"if the machine has rebooted, run `depalmactl host lost {name}`"
        )

    def _refused_since(self, name: str) -> float | None:
        """Returns the wall time of the first refusal of a host's agent; None unless the agent is still retrying."""
        refusals = self._refusals.get(name)
        return refusals.first_at if refusals and refusals.last_s > self._context.clock() - CLONE_S else None

    async def admit(self, hello: Hello) -> None:
        """Checks that an agent may act for its host, starts its lease, and records its incarnation in the state.

        Errors: NotAdmitted.
        """
        name = hello.host
        host = self._context.state.hosts.get(name)
        if host is None:
            listed = any(listed.name == name for listed in self._context.config.hosts)
            if listed and name not in self._context.state.removed:
                raise NotAdmitted(NOT_RECORDED_YET)
            self._turned_away[name] = self._context.clock()
            if len(self._turned_away) > _MOST_TURNED_AWAY:
                del self._turned_away[next(iter(self._turned_away))]
            raise NotAdmitted(_UNKNOWN_TASKS if self._may_lack_state_of(hello) else stranger(name))
        if host.removing:
            raise NotAdmitted(Refused(f"host {name} is being removed from the cluster", stop=True))
        self._refuse_another(hello, host)
        if self._leases.is_given_up(name, hello.incarnation):
            raise NotAdmitted(Refused(f"host {name} was silent for longer than its lease", restart_incarnation=True))
        self._refuse_foreign_work(hello, host)
        if self._leases.is_losing_attempts(host):
            raise NotAdmitted(Refused(f"tasks of host {name} whose lease is over are being moved"))
        # This comes before any await: the agent counts its lease from this hello, so the leader must not declare the
        # host lost by an earlier heartbeat.
        self._leases.heard(name, self._context.clock())
        self._recording[name] = hello.incarnation
        self._clones.pop(name, None)
        self._refusals.pop(name, None)
        self._turned_away.pop(name, None)
        try:
            await self._replace_former_names(hello, host)
            await self._record(hello, host)
        except Rejected as refusal:
            raise NotAdmitted(Refused(str(refusal), restart_incarnation=True)) from refusal
        except (NotLeader, OutcomeUnknown) as error:
            raise NotAdmitted(Refused(f"this master could not record the host: {error}")) from error
        finally:
            self._recording.pop(name, None)

    def _refuse_foreign_work(self, hello: Hello, host: Host) -> None:
        """Refuses an agent that has worked for another cluster, or for this one before a restore.

        The numbers of its jobs and attempts may be given out again, and the agent would ignore such an assignment as a
        duplicate. Errors: NotAdmitted.
        """
        was_recorded_elsewhere = hello.was_welcomed and hello.incarnation != host.incarnation
        is_unknown = host.facts is None or self._is_away_since_restore(host)
        if not (was_recorded_elsewhere or (is_unknown and (hello.running or hello.unreported))):
            return
        if self._may_lack_state_of(hello):
            self._note_refusal(host.name, is_for_unknown_tasks=True)
            raise NotAdmitted(_UNKNOWN_TASKS)
        reason = f"host {host.name} was given up, or has worked for another cluster or before a restore"
        raise NotAdmitted(Refused(reason, restart_incarnation=True))

    def _may_lack_state_of(self, hello: Hello) -> bool:
        """Returns whether an agent has a lease for work that this cluster cannot have assigned.

        These masters may have been started without their disks by mistake. The agent is then not told to kill that
        work, so that the operator has the rest of the lease to bring the real state back.
        """
        state = self._context.state
        leased = (*hello.running, *hello.unreported) if hello.was_welcomed else hello.running
        has_assigned_tasks = state.term > 0
        return state.restore is None and any(not has_assigned_tasks or job >= state.next_job for job, _, _ in leased)

    def _note_refusal(self, name: str, *, is_for_unknown_tasks: bool = False) -> None:
        """Records that a host's agent was refused, so that `waiting` can tell the operator since when, and why."""
        first_at = self._refused_since(name) or self._context.wall()
        self._refusals[name] = _Refusals(first_at, self._context.clock(), is_for_unknown_tasks)

    def _is_away_since_restore(self, host: Host) -> bool:
        """Returns whether the state was restored from a backup, and the host has not been up since."""
        restore = self._context.state.restore
        return restore is not None and host.state in ("lost", "down") and host.since <= restore.after(0.0)

    def _refuse_another(self, hello: Hello, host: Host) -> None:
        """Refuses a new incarnation while another agent with this host's name may still run tasks.

        Errors: NotAdmitted.
        """
        if self._recording.get(host.name, hello.incarnation) != hello.incarnation:
            raise NotAdmitted(Refused(f"another agent of host {host.name!r} is about to be taken"))
        if host.state not in ("up", "suspect") or host.incarnation == hello.incarnation:
            return
        now = self._context.clock()
        current = self._by_host.get(host.name)
        connected = current is not None and current.incarnation != hello.incarnation
        # A copy of a machine claims to be the original. An original that still sends heartbeats proves it wrong.
        heard = connected and self._leases.silent_s(host.name, now) < self._leases.suspect_after_s
        may_run = heard or host.incarnation not in hello.over
        # The other agent may run its tasks until its lease ends, by its own clock.
        left_s = self._leases.left_s(host.name, host.facts, now, host.longest_lease_s)
        if may_run and left_s >= 0:
            self._note_refusal(host.name)
            if connected:
                self._clones[host.name] = hello.facts.address, now
            if hello.unreported:
                self._leases.expect(host.name, now)
            where = "is connected" if connected else "is not connected any more"
            raise NotAdmitted(
                Refused(f"another agent of host {host.name!r} {where} and may run its tasks for {left_s:.1f} s yet")
            )

    async def _replace_former_names(self, hello: Hello, host: Host) -> None:
        """If a new host is a renamed machine, moves the old name's settings to it, and removes the old name.

        This comes before the host is recorded as up, so that after a fail-over the next leader finishes it. Errors:
        Rejected, NotLeader, OutcomeUnknown.
        """
        context = self._context
        if host.facts is None and hello.facts.identity.installation:
            listed = {each.name for each in context.config.hosts}
            for old in former_names(host, hello.facts.identity, context.state.hosts.values(), listed):
                for command in hand_over(old, host, context.wall()):
                    await context.execute(command)

    async def _record(self, hello: Hello, host: Host) -> None:
        """Records the host as up with this agent, or only confirms leadership if the state says so already.

        Errors: Rejected, NotLeader, OutcomeUnknown.
        """
        context = self._context
        anew = host.incarnation != hello.incarnation or host.state in ("lost", "down") or host.facts is None
        facts = self._facts_to_record(hello, host, anew=anew)
        if anew or host.facts != facts:  # the same agent may have another address, for example
            kept = hello.unreported + hello.running if anew else ()  # a new agent runs only what it has taken over
            up = HostUp(hello.host, hello.incarnation, facts, context.wall(), hello.code_index, kept)
            await context.execute(up)
        elif host.is_silent:
            try:
                await context.execute(HostRecovered(hello.host, hello.incarnation, context.wall()))
            except Rejected as refusal:
                # A late heartbeat of its last connection may have come first, which must not cost its tasks.
                if refusal.code != "wrong_state":
                    raise
        else:
            # A welcome begins a lease, so the master must be sure that it leads, as for heartbeats.
            await context.barrier()

    def _facts_to_record(self, hello: Hello, host: Host, *, anew: bool) -> HostFacts:
        """Returns the facts of an agent's hello, with what the leader knows besides.

        The lease is recorded because a later leader, whose cluster file may name a shorter one, has to wait for this
        one. `anew`: a new incarnation is being recorded.
        """
        lease_s, has_long_leases = self._context.config.settings.lease_s, False
        if host.facts is not None and (hello.running or not anew):
            # Commands that a new agent has taken over may still go by the lease of the last one.
            lease_s = max(lease_s, host.facts.lease_s) if anew else host.facts.lease_s
        if host.facts is not None and (host.attempts or hello.running or not anew):
            has_long_leases = host.facts.has_long_leases
        known, said = host.identity, hello.facts.identity
        changed_at = known.key_changed_at if known.key_hash in ("", said.key_hash) else self._context.wall()
        identity = replace(said, key_changed_at=changed_at)
        # The leader's cluster file decides, since a host that joined keeps the copy that it got then.
        is_allowed = any(each.name == host.name and each.allow_no_sandbox for each in self._context.config.hosts)
        refuses = hello.facts.isolation.method == "none" and not is_allowed
        isolation = replace(hello.facts.isolation, refuses_personal_jobs=refuses)
        return replace(
            hello.facts, lease_s=lease_s, has_long_leases=has_long_leases, identity=identity, isolation=isolation
        )
