"""The leader's gate for new features: it raises the cluster's feature level, and refuses what needs a higher one.

During an upgrade, masters of different releases apply the same log, and a master stops at a log command that it does
not know. So the leader proposes a new kind of log command only after all masters have reported a release that knows it.
From 0.4 on it records that level in the replicated state, after which nobody has to be asked again. The level is not
raised as early as possible: it waits for the first upgraded agent, unless a request needs it, because a failed upgrade
can be rolled back only at the old level. Levels before 0.4 cannot be recorded, so for those the masters' answers are
cached for a few seconds.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from math import inf

from depalma.api.problems import Problem
from depalma.api.schemas import MasterStatus
from depalma.api.services import Services
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.leader.change_notifier import LEADER
from depalma.leader.known_masters import known_masters
from depalma.model import MasterAddress
from depalma.model.features import CURRENT_LEVEL, LEVEL_0_1, Capability, level_of_release, release_of_level
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import RaiseFeatureLevel
from depalma.state.handlers.host_lifecycle import awaits_first_agent

log = logging.getLogger(__name__)

#: How long an answer is awaited. Long at first, so that an old master that is only busy is not passed over; short
#: for a master that was silent before, or a dead one would slow every request.
_ASK_FIRST_S, _ASK_AGAIN_S = 3.0, 0.3
#: How often the masters are asked while the level is not that of this release.
_POLL_S = 0.5
#: How long answers that allow a feature from before 0.4 are relied on.
_TRUST_S = 5.0

AskStatus = Callable[[MasterAddress, float], Awaitable[MasterStatus | None]]


class FeatureGate:
    """Admits features by the release that each master ran when it last answered."""

    def __init__(self, services: Services, ask_status: AskStatus) -> None:
        self._services = services
        self._ask_status = ask_status
        self._releases: dict[MasterAddress, str] = {}
        self._silent: set[MasterAddress] = set()  #: did not answer the last question
        self._asked_s = -inf  #: when all masters were last asked for their releases

    @property
    def _state(self) -> ClusterState:
        return self._services.machine.state

    async def require(self, level: int) -> None:
        """Checks that all masters support a feature level, and records the level in the state if it is new.

        Errors: Problem old_masters, Rejected, NotLeader, OutcomeUnknown.
        """
        if level <= self._state.feature_level:
            return
        masters = known_masters(self._state, self._services.config)
        # Levels before 0.4 cannot be recorded, since masters of those releases would stop at RaiseFeatureLevel.
        can_be_recorded = level >= Capability.RECORDED_LEVEL
        if can_be_recorded or time.monotonic() > self._asked_s + _TRUST_S or self._lacking(masters, level):
            await asyncio.gather(*map(self._ask, masters))
            self._asked_s = time.monotonic()
        lacking = self._lacking(masters, level)
        if lacking:
            needed = f"this needs Depalma {release_of_level(level)} or newer on all masters"
            raise Problem("old_masters", f"{needed}; upgrade {', '.join(lacking)} first")
        if can_be_recorded and level > self._state.feature_level:
            hides_gpus = None if awaits_first_agent(self._state) else self._state.hides_gpus
            asked = tuple(master.id for master in masters)
            await self._services.execute(RaiseFeatureLevel(level, asked, time.time(), hides_gpus))
            log.info("all masters run %s or newer: the feature level is %d", release_of_level(level), level)

    async def allows(self, level: int) -> bool:
        """Returns whether all masters have the level, for callers that can do without it."""
        try:
            await self.require(level)
        except (Problem, Rejected, NotLeader, OutcomeUnknown):
            return False
        return True

    async def check_new_master(self, master: MasterAddress) -> None:
        """Refuses to add a master whose release is below the cluster's feature level, as it could not read the log.

        Errors: Problem old_masters.
        """
        level = self._state.feature_level
        if level == LEVEL_0_1:
            return
        await self._ask(master)
        if master not in self._silent and level_of_release(self._releases[master]) < level:
            needed = f"the masters of this cluster need Depalma {release_of_level(level)} or newer"
            raise Problem("old_masters", f"{needed}; upgrade {master.id} ({self._releases[master]}) first")

    async def raise_when_possible(self) -> None:
        """Runs until the cluster has this release's feature level.

        While this master leads, it tries to raise the level.
        """
        while self._state.feature_level < CURRENT_LEVEL:
            if self._services.replica.is_leader:
                # While older releases rule out the newest level, the cluster gets the highest one that they have.
                for level in range(self._level_of_newest_agent(), Capability.RECORDED_LEVEL - 1, -1):
                    if await self.allows(level):
                        break
            await self._services.notifier.wait((LEADER,), _POLL_S)

    def _level_of_newest_agent(self) -> int:
        """Returns the highest feature level that any agent supports, up to that of this release."""
        # `cluster up` takes the masters back if the new release fails on the first agents. That is possible only at
        # the old level, so the level waits for one new agent, unless a request needs it.
        levels = (host.feature_level for host in self._state.hosts.values() if host.facts is not None)
        return min(CURRENT_LEVEL, max(levels, default=CURRENT_LEVEL))

    async def _ask(self, master: MasterAddress) -> None:
        """Asks a master for its release, and notes the answer or the silence."""
        status = await self._ask_status(master, _ASK_AGAIN_S if master in self._silent else _ASK_FIRST_S)
        if status is None:
            self._silent.add(master)
        else:
            self._silent.discard(master)
            self._releases[master] = status.view.version

    def _lacking(self, masters: tuple[MasterAddress, ...], level: int) -> list[str]:
        """Returns the masters that rule out a feature level, each with the reason, as texts for a message."""
        found = []
        for master in masters:
            release = self._releases.get(master)
            if release is not None and level_of_release(release) < level:
                found.append(f"{master.id} ({release})")
            elif master in self._silent and level >= Capability.RECORDED_LEVEL:
                # A silent master may be on its way back to an older release. Features from before 0.4 do not wait for
                # it: a token or a stolen host must be revocable even while a master is down.
                found.append(f"{master.id} (it does not answer: start or remove it)")
        return found
