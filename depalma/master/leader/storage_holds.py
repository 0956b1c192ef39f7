"""Decides whose tasks do not start until data is removed. Only the leader knows what everybody stores."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import suppress

from depalma.common.event_loop import sleep_aligned
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.master.leader.context import LeaderContext
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import SetStorageHolds
from depalma.master.state.queries.waits import awaiting_room_by_user
from depalma.model.data.storage_holds import OVER_QUOTA, PARENTS_WAIT, RESULTS_WAIT, StorageHold

log = logging.getLogger(__name__)

#: One task that waits for room stops only its own job. So many stop a user, whose sweep may consist of single jobs.
MANY_AWAITING_ROOM = 8
#: A new leader counts too little until the hosts have listed their blobs. It waits so long for those that are silent.
_HOSTS_LISTED_S = 30.0
_EVERY_S = 1.0


async def keep_storage_holds(context: LeaderContext) -> None:
    """Keeps the state's storage holds up to date, until cancelled.

    A storage hold keeps the tasks of a user, a tag or a group from starting, because a storage quota is exceeded or
    many results wait for room. A new leader keeps the existing holds for quotas until the hosts have listed their
    blobs, since it would count too little.
    """
    blobs, patient_until_s = context.blobs, context.clock() + _HOSTS_LISTED_S
    has_full_count = not _over_quota(context.state)
    while True:
        await sleep_aligned(_EVERY_S)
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
    """Yields a hold, which keeps tasks from starting, for each user with many results that wait for room.

    More tasks would only fill the hosts' disks with more waiting results. A second hold records that some running tasks
    of that user wait for jobs that they have submitted.
    """
    for user, tasks in awaiting_room_by_user(state).items():
        if tasks >= MANY_AWAITING_ROOM:
            yield StorageHold(RESULTS_WAIT, "user", user)
            if any(parent.job.spec.user == user for parent in state.nested.waiting(state.jobs, state.hosts)):
                yield StorageHold(PARENTS_WAIT, "user", user)


def _over_quota(state: ClusterState) -> set[StorageHold]:
    """Returns the state's holds on starting tasks that are due to an exceeded storage quota."""
    return {hold for hold in state.storage_holds if hold.cause == OVER_QUOTA}


async def _counted_over_quota(context: LeaderContext) -> set[StorageHold]:
    """Returns a hold on starting tasks for each user, tag and group that exceeds its storage quota.

    The ledger of stored bytes is refreshed first if anybody seems to be over.
    """
    blobs = context.blobs
    if _over_quota(context.state) or blobs.admission.over_quota():  # Otherwise the upkeep's count will do.
        await blobs.ledger.refresh_if_cheap()
    return {StorageHold(OVER_QUOTA, *holder) for holder in blobs.admission.over_quota()}
