"""Decides whose tasks do not start until data is removed. Only the leader knows what everybody stores."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import suppress

from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.event_loop import sleep_aligned
from depalma.leader.context import LeaderContext
from depalma.model.features import Capability
from depalma.model.storage_holds import OVER_QUOTA, PARENTS_WAIT, RESULTS_WAIT, StorageHold
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import SetStorageHolds
from depalma.state.queries.storage_waits import awaiting_room_by_user

log = logging.getLogger(__name__)

#: One task that waits for room stops only its own job. So many stop a user, whose sweep may consist of single jobs.
MANY_AWAITING_ROOM = 8
#: A new leader counts too little until the hosts have listed their blobs. It waits so long for those that are silent.
_HOSTS_LISTED_S = 30.0
_EVERY_S = 1.0


async def keep_storage_holds(context: LeaderContext) -> None:
    """Keeps the holds in the state up to date, until cancelled."""
    blobs, patient_until_s = context.blobs, context.clock() + _HOSTS_LISTED_S
    has_full_count = not _over_quota(context.state)
    while True:
        await sleep_aligned(_EVERY_S)
        if context.state.feature_level < Capability.STORAGE_HOLDS:
            continue
        if not has_full_count and (context.clock() >= patient_until_s or not blobs.hosts.awaited()):
            await blobs.ledger.refresh()
            has_full_count = True
        holds = await _counted_over_quota(context) if has_full_count else _over_quota(context.state)
        holds.update(holds_for_room(context.state))
        if holds != context.state.storage_holds:
            with suppress(NotLeader, OutcomeUnknown):  # The next round, or the next leader, decides again.
                await context.execute(SetStorageHolds(tuple(sorted(holds)), context.wall()))
                named = ", ".join(f"{kind} {name} ({cause})" for cause, kind, name in sorted(holds))
                log.info("tasks are now held for lack of storage for %s", named or "nobody")


def holds_for_room(state: ClusterState) -> Iterator[StorageHold]:
    """Yields the holds that keep waiting results from filling the disks of the hosts."""
    for user, tasks in awaiting_room_by_user(state).items():
        if tasks >= MANY_AWAITING_ROOM:
            yield StorageHold(RESULTS_WAIT, "user", user)
            if any(parent.job.spec.user == user for parent in state.nested.waiting(state.jobs, state.hosts)):
                yield StorageHold(PARENTS_WAIT, "user", user)


def _over_quota(state: ClusterState) -> set[StorageHold]:
    """Returns the holds for exceeded quotas that the state has now."""
    return {hold for hold in state.storage_holds if hold.cause == OVER_QUOTA}


async def _counted_over_quota(context: LeaderContext) -> set[StorageHold]:
    """Returns the holds for exceeded quotas by the ledger, which is refreshed first if anybody seems to be over."""
    blobs = context.blobs
    if _over_quota(context.state) or blobs.admission.over_quota():  # Otherwise the upkeep's count will do.
        await blobs.ledger.refresh_if_cheap()
    return {StorageHold(OVER_QUOTA, *holder) for holder in blobs.admission.over_quota()}
