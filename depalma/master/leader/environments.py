"""Has the environments of waiting jobs installed, as `scheduler/installations.py` plans it.

Which host has which environment is replicated. Failures are not, so a new leader tries once more.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple
from weakref import WeakKeyDictionary

from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.master.blobs.data_locations import DataLocations
from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.context import LeaderContext
from depalma.master.scheduler.installations import Failure, InstallationPlanner, Installer, queues_with_environments
from depalma.master.state.commands import AnyLogCommand, FailQueuedTasks, NoteEnvironments
from depalma.master.state.queue.ready_jobs import JobQueue
from depalma.master.state.steps import Steps
from depalma.model.protocols import agents as protocol
from depalma.model.software.environments import (
    EnvironmentCheck,
    Platform,
    PlatformNeeds,
    digest_of,
    is_image,
    project_key,
    user_of,
)
from depalma.model.software.images import Image, ImageAnswer, layer_name, packages_layer_name

log = logging.getLogger(__name__)

#: Tasks wait so long for hosts that have their environment, before other hosts install it.
WAIT_FOR_WARM_S = 0.3
#: Planning pauses for at least so long, and for so many times as long as it took.
_PAUSE_S, _PAUSE_FACTOR = 0.05, 20
#: How often agents are told which environments jobs wait for; they drop others after `NEEDED_FOR_S`.
_REMIND_S = 30.0
#: After this time, hosts may retry an installation that failed there and succeeded on another host.
_RETRY_S = 300.0
#: A host's archive of package files is passed on for so long. Later it may have been evicted.
_SHARED_FOR_S = 60.0
_PACK_S = 900.0
_REACH_S = 5.0
_LOOK_UP_S = 20.0
_MAX_ERROR = 8000
_PUBLIC_REASONS = {
    "lock": "its packages cannot be installed there",
    "network": "its packages or its Python cannot be downloaded there",
    "host": "its environment could not be installed there (the agent's log says why)",
}
_PUBLIC_REASONS_OF_IMAGES = {
    "lock": "its image cannot be used there",
    "network": "its image cannot be downloaded there",
    "host": "its image could not be installed there (the agent's log says why)",
}


class _SharedFiles(NamedTuple):
    digest: str
    at_s: float


@dataclass
class _Environment:
    """What the leader remembers of an environment while jobs wait for it."""

    failures: dict[str, Failure] = field(default_factory=dict)  #: by host
    failed_s: float = 0.0
    installed_s: float = 0.0  #: when a host last got it
    given_files: set[str] = field(default_factory=set)  #: hosts that were to get the files of another host
    shared: dict[tuple[Platform, str], _SharedFiles] = field(default_factory=dict)  #: by platform, and key or layer
    packing: asyncio.Lock = field(default_factory=asyncio.Lock)


@dataclass
class _Agent:
    """What is known of one agent's connection."""

    told: protocol.EnvironmentList
    ordered: set[str] = field(default_factory=set)  #: installations that are not in its list yet


class EnvironmentService:
    """The installations that one leader orders."""

    def __init__(
        self,
        context: LeaderContext,
        sessions: Mapping[str, AgentSession],
        data_locations: DataLocations,
        spawn: Callable[[Coroutine[object, object, object]], object],
        propose: Callable[[AgentSession, AnyLogCommand], Awaitable[object]],
    ) -> None:
        self._context = context
        self._sessions = sessions
        self._data_locations = data_locations
        self._spawn = spawn
        self._propose = propose
        self._agents: WeakKeyDictionary[AgentSession, _Agent] = WeakKeyDictionary()
        self._images: WeakKeyDictionary[AgentSession, protocol.ImageList] = WeakKeyDictionary()
        self._environments: defaultdict[str, _Environment] = defaultdict(_Environment)
        self._waiting_since_s: dict[JobQueue, float] = {}  #: since when each queue has needed an environment
        self._remind_s = 0.0  #: when agents are next told which environments jobs wait for
        self._look_up_host = ""  #: the last host that has found an image
        self._wake = asyncio.Event()

    def wake(self) -> None:
        """Starts a round of planning, since a job that needs an environment waits or an agent has reported."""
        self._wake.set()

    def _connected(self) -> dict[AgentSession, _Agent]:
        """Returns the connected agents that have listed their environments."""
        hosts, agents = self._context.state.hosts, self._agents
        return {each: agents[each] for each in self._sessions.values() if each in agents and each.host in hosts}

    # ------------------------------------------------------------ from the agents

    def take(
        self, session: AgentSession, frame: protocol.EnvironmentList | protocol.ImageList | protocol.InstallationFailed
    ) -> None:
        """Handles an agent's list of environments or images, or its report of a failed installation."""
        if isinstance(frame, protocol.EnvironmentList):
            self._take_list(session, frame)
        elif isinstance(frame, protocol.ImageList):
            self._images[session] = frame
        elif session in self._agents:
            known = self._environments[frame.key]
            # A failure despite another host's package files counts as this host's own, since a retry with these files
            # would not help.
            kind = "host" if session.host in known.given_files else frame.kind
            platform = self._agents[session].told.platform
            known.failures[session.host] = Failure(session.host, platform, kind, frame.error[-_MAX_ERROR:])
            known.failed_s = self._context.clock()
        self.wake()

    def _take_list(self, session: AgentSession, frame: protocol.EnvironmentList) -> None:
        """Stores an agent's list of ready and installing environments, and proposes it if the state may differ."""
        host = self._context.state.hosts.get(session.host)
        agent = self._agents.setdefault(session, _Agent(frame))
        has_changed, agent.told = frame != agent.told, frame
        agent.ordered.difference_update(frame.ready, frame.installing)
        if host is None:
            return
        # Comparing with the state is not enough: an earlier list may be proposed but not applied yet.
        if has_changed or host.environments != set(frame.ready) or host.installing != set(frame.installing):
            self._spawn(self._record(session, frame, set(frame.ready) - host.environments))

    async def _record(self, session: AgentSession, frame: protocol.EnvironmentList, new: set[str]) -> None:
        """Proposes an agent's list of environments, and notes when the `new` ones became ready."""
        context = self._context
        command = NoteEnvironments(session.host, session.incarnation, frame.ready, frame.installing, context.wall())
        await self._propose(session, command)
        for key in new.intersection(self._environments):
            self._environments[key].installed_s = context.clock()

    # ------------------------------------------------------------ planning

    async def run(self) -> None:
        """Plans until cancelled: at each wake-up, and again and again while jobs wait."""
        context = self._context
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(WAIT_FOR_WARM_S if self._waiting_since_s else None):
                    await self._wake.wait()
            self._wake.clear()
            began_s = context.spent()
            commands = await context.compute(self._plan())
            took_s = context.spent() - began_s
            for command in commands:
                with contextlib.suppress(NotLeader, OutcomeUnknown):  # Then the installation is tried again.
                    await context.execute(command)
            await asyncio.sleep(max(_PAUSE_S, _PAUSE_FACTOR * took_s))

    def _plan(self) -> Steps[list[FailQueuedTasks]]:
        """Orders installations, and returns the log commands that fail the jobs for which none is left to try."""
        state, now = self._context.state, self._context.clock()
        queues = list(queues_with_environments(state))
        self._waiting_since_s = {queue: self._waiting_since_s.get(queue, now) for queue in queues}
        installers = self._installers() if queues else {}
        commands, failed = [], set()
        for queue in queues:
            key = queue.job_class.request.environment
            known = self._environments[key]
            if now > known.failed_s + _RETRY_S and any(key in host.environments for host in state.hosts.values()):
                known.failures.clear()
            has_waited = now >= max(self._waiting_since_s[queue], known.installed_s) + WAIT_FOR_WARM_S
            plan = InstallationPlanner(state, queue, installers, known.failures).plan(has_waited=has_waited)
            for host in plan.hosts:
                installers[host].installing.add(key)
                self._order(host, queue)
            if plan.failure is not None:
                commands.append(FailQueuedTasks(tuple(queue.jobs), _error_of(key, plan.failure), self._context.wall()))
                failed.add(key)
            yield
        wanted = {queue.job_class.request.environment for queue in queues}
        for key in failed | (self._environments.keys() - wanted):
            del self._environments[key]  # A job that is retried or submitted later gets a new try.
        if wanted and now >= self._remind_s:
            self._remind_s = now + _REMIND_S
            self._remind(wanted)
        return commands

    def _installers(self) -> dict[str, Installer]:
        """Returns the hosts that may install environments, each with its platform and its installations in progress."""
        found = {}
        for session, agent in self._connected().items():
            if not (session.leaving or session.unhealthy):
                # Ready ones that the state lacks yet count as in progress, so that they are not ordered again.
                unrecorded = set(agent.told.ready) - self._context.state.hosts[session.host].environments
                found[session.host] = Installer(
                    agent.told.platform, agent.ordered.union(agent.told.installing, unrecorded)
                )
        return found

    def _remind(self, wanted: set[str]) -> None:
        """Tells agents which of their environments queued jobs wait for, so that they do not drop these."""
        for session, agent in self._connected().items():
            keys = wanted.intersection(agent.told.ready + agent.told.installing)
            if keys:
                session.send(protocol.EnvironmentsWanted(tuple(keys)))

    def _order(self, host: str, queue: JobQueue) -> None:
        """Has a host install the environment or the image of the queue's first job, in the background."""
        session, job = self._sessions.get(host), self._context.state.jobs[queue.head]
        if session is None or session not in self._agents:
            return  # It has disconnected during a pause of the planning.
        self._environments[job.request.environment].failures.pop(host, None)
        self._agents[session].ordered.add(job.request.environment)
        if job.spec.image is not None:
            self._spawn(self._send_image_order(session, job.request.environment, job.spec.image))
            return
        brought = job.spec.project.wheels if job.spec.project is not None else None
        self._spawn(self._send_order(session, job.request.environment, brought.digest if brought else ""))

    async def _send_order(self, session: AgentSession, key: str, brought: str) -> None:
        """Orders an environment, with the package files of a host of the same platform that has it, if there is one.

        `brought` is the digest of the wheels that came with the job, or empty.
        """
        known, platform = self._environments[key], self._agents[session].told.platform
        donors = [
            other
            for other, agent in self._connected().items()
            if agent.told.platform == platform and key in agent.told.ready
        ]
        of_other_host = ""
        if donors:
            known.given_files.add(session.host)
            of_other_host = await self._shared_files(
                known, (platform, key), donors, partial(protocol.AskPackageFiles, key=key)
            )
        log.info("host %s is to install environment %s", session.host, key)
        self._data_locations.note(session.host, filter(None, (digest_of(key), brought, of_other_host)))
        session.send(protocol.InstallEnvironment(key, brought, of_other_host))

    async def _send_image_order(self, session: AgentSession, key: str, image: Image) -> None:
        """Orders an image. A layer that any host has, even for another image or user, comes from there."""
        known, platform, user = self._environments[key], self._agents[session].told.platform, user_of(key)
        own = image.for_machine(platform.machine)
        layers = own.layers if own is not None else ()
        names = [layer_name(layer, user) for layer in layers if not layer.blob]
        names += [packages_layer_name(image, user)] if image.packages else []
        alike = {
            each: one.told for each, one in self._connected().items() if one.told.platform.machine == platform.machine
        }
        if any(key in told.ready for told in alike.values()):
            known.given_files.add(session.host)
        of_other_hosts = {}
        for name in names:
            donors = [each for each in alike if each in self._images and name in self._images[each].layers]
            if donors and session not in donors:
                question = partial(protocol.AskLayer, name=name)
                of_other_hosts[name] = await self._shared_files(known, (platform, name), donors, question)
        log.info("host %s is to install environment %s", session.host, key)
        blobs = (*of_other_hosts.values(), *(layer.blob for layer in layers))
        self._data_locations.note(session.host, filter(None, blobs))
        session.send(protocol.InstallImage(key, image, of_other_hosts))

    async def _shared_files(
        self,
        known: _Environment,
        what: tuple[Platform, str],
        donors: list[AgentSession],
        question: Callable[[int], protocol.ToAgent],
    ) -> str:
        """Has a donor put package files or a layer into the blob store. Returns the digest; empty if none can.

        The digest is cached under `what` for a while, so that many installations need only one upload.
        """
        hosts = self._context.state.hosts
        # A host that has fallen silent is asked last.
        donors.sort(key=lambda donor: donor.host not in hosts or not hosts[donor.host].takes_work)
        async with known.packing:
            shared = known.shared.get(what)
            if shared is not None and self._context.clock() < shared.at_s + _SHARED_FOR_S:
                return shared.digest
            for donor in donors:
                answer = await self._ask(donor, question, _PACK_S)
                if isinstance(answer, protocol.PackageFiles) and answer.digest:
                    known.shared[what] = _SharedFiles(answer.digest, self._context.clock())
                    return answer.digest
        return ""

    async def _ask(
        self, session: AgentSession, question: Callable[[int], protocol.ToAgent], timeout_s: float
    ) -> protocol.Answer | None:
        """Returns an agent's answer; None if it has disconnected or does not answer in time."""
        if self._sessions.get(session.host) is not session:
            return None
        try:
            return await asyncio.wait_for(session.ask(question), timeout_s)
        except TimeoutError, ConnectionError:
            return None

    # ------------------------------------------------------------ for clients

    def failed_hosts(self, key: str) -> dict[str, str]:
        """Returns the hosts that could not install an environment, each with a reason that anybody may read."""
        failures = self._environments[key].failures.values() if key in self._environments else ()
        reasons = _PUBLIC_REASONS_OF_IMAGES if is_image(key) else _PUBLIC_REASONS
        return {failure.host: reasons[failure.kind] for failure in failures}

    def percent_installed(self, key: str) -> int | None:
        """Returns the highest progress of any host that is installing an image; None if none is."""
        lists = (told for session, told in self._images.items() if self._sessions.get(session.host) is session)
        return max((told.percent[key] for told in lists if key in told.percent), default=None)

    async def find_image(self, reference: str) -> ImageAnswer:
        """Has hosts resolve a reference to a container image at its registry, until one of them succeeds.

        Returns the architectures of the connected hosts, with the image or with the reason why none was found.
        """
        await self._await_agents()
        connected, hosts = self._connected(), self._context.state.hosts
        machines = tuple(sorted({agent.told.platform.machine for agent in connected.values()}))
        able = [each for each in connected if hosts[each.host].takes_work and hosts[each.host].runs_images]
        # A host caches the manifests that it has pulled, so every leader keeps asking the same host first.
        able.sort(key=lambda session: (session.host != self._look_up_host, session.host))
        answers: dict[AgentSession, protocol.PinnedImage] = {}

        async def ask(sessions: list[AgentSession], *, may_pull: bool) -> Image | None:
            """Asks these hosts concurrently, collects their answers, and returns the first image among them."""
            question = partial(protocol.AskImage, reference=reference, machines=machines, may_pull=may_pull)
            replies = await asyncio.gather(*(self._ask(session, question, _LOOK_UP_S) for session in sessions))
            for session, reply in zip(sessions, replies, strict=True):
                if isinstance(reply, protocol.PinnedImage):
                    answers[session] = reply
                    if reply.image is not None:
                        self._look_up_host = session.host
                        return reply.image
            return None

        if reference:
            # Usually the first host reaches the registry. Only one host may pull at a time, since all at once might
            # exhaust the registry's rate limit.
            image = (
                await ask(able[:1], may_pull=True)
                or await ask(able[1:], may_pull=False)
                or await ask([session for session in answers if answers[session].needs_pull][:1], may_pull=True)
            )
            if image is not None:
                return ImageAnswer(machines, image)
        failures = [answer for answer in answers.values() if not answer.needs_pull]
        if not failures:
            return ImageAnswer(machines, problem="no host that can run images has answered")
        failure = next((each for each in failures if each.is_throttled), failures[-1])
        return ImageAnswer(machines, problem=failure.problem, is_throttled=failure.is_throttled)

    async def needs(self, check: EnvironmentCheck, user: str) -> tuple[PlatformNeeds, ...]:
        """Returns, for each platform of the connected hosts, the downloads that those hosts cannot reach themselves.

        `user` is empty for the shared token.
        """
        await self._await_agents()
        by_platform: defaultdict[Platform, list[AgentSession]] = defaultdict(list)
        for session, agent in self._connected().items():
            by_platform[agent.told.platform].append(session)
        asked = [self._needs_of(platform, by_platform[platform], check, user) for platform in sorted(by_platform)]
        return tuple(await asyncio.gather(*asked))

    async def _await_agents(self) -> None:
        """Waits a moment for hosts that are up but have not reported to this leader, which may be new."""
        context = self._context
        until_s = context.clock() + _REACH_S
        while context.clock() < until_s:
            up = [host for host in context.state.hosts.values() if host.state == "up"]
            reported = {session.host for session in self._connected()}
            if all(host.name in reported for host in up):
                return
            await asyncio.sleep(_PAUSE_S)

    async def _needs_of(
        self, platform: Platform, sessions: list[AgentSession], check: EnvironmentCheck, user: str
    ) -> PlatformNeeds:
        """Returns the URLs that the hosts of one platform cannot reach, and what they have or lack."""
        key = project_key(check.environment, user)
        is_installed = any(key in self._agents[session].told.ready for session in sessions)

        def question(number: int) -> protocol.ToAgent:
            return protocol.AskReach(number, check.urls, check.python, bool(user))

        reachable: set[str] = set()
        lacks_python = False
        for some in (sessions[:1], sessions[1:]):  # Mostly the first host reaches everything.
            for answer in await asyncio.gather(*(self._ask(session, question, _REACH_S) for session in some)):
                if isinstance(answer, protocol.Reach):
                    reachable = max(reachable, set(answer.reachable), key=len)  # One host has to fetch all files.
                    lacks_python |= not answer.has_python
            if reachable.issuperset(check.urls):
                break
        unreachable = tuple(url for url in check.urls if url not in reachable)
        is_offline = bool(check.urls) and not reachable
        needs_python = bool(check.python) and lacks_python and is_offline
        return PlatformNeeds(*platform, unreachable, needs_python, is_installed)


def _error_of(key: str, failure: Failure) -> str:
    """Returns the error for tasks whose environment could not be installed. Summaries show its last line."""
    details, _, headline = failure.error.rpartition("\n")
    what = "the image" if is_image(key) else "the project's environment"
    return f"{details}\n{what} cannot be installed on {failure.host}: {headline}".strip()
