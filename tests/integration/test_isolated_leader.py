"""A real leader that has just lost its majority renews no lease and allows no read.

Such a master believes for about a second that it leads, while the others may already have elected a successor. The
simulations check this with a stand-in for `Master`, so they do not reach the code that is tested here.
"""

from __future__ import annotations

import asyncio

from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.master.state.commands import AddHost
from depalma.model import Load
from depalma.model.protocols.agents import Heartbeat, HeartbeatAnswer, Welcome
from tests.integration.test_api_cluster import Cluster, cluster
from tests.support.one_master import agent

__all__ = ["cluster"]


async def test_a_leader_without_a_majority_renews_no_lease_and_allows_no_read(cluster: Cluster) -> None:
    leader = await cluster.elected()
    await leader.execute(AddHost("add-h1", "h1", (), {}, 0, 0, 0, leader.wall(), from_file=False))
    async with agent(leader, host="h1", incarnation="first") as connection:
        await connection.next(Welcome)
        followers = await cluster.followers()

        # These all begin in order, in one turn of the event loop, so the leader has no time to step down in between.
        *other_errors, renewal, read = await asyncio.gather(
            *(follower.replica.stop() for follower in followers),
            connection.say(Heartbeat(1, 0.0, Load(), 1)),
            leader.sessions.renew("h1", "first"),
            leader.barrier(),
            return_exceptions=True,
        )
        await connection.closed()

    assert not any(other_errors)
    assert [frame for frame in connection.frames if isinstance(frame, HeartbeatAnswer)] == []
    assert isinstance(renewal, NotLeader | OutcomeUnknown)
    assert isinstance(read, NotLeader | OutcomeUnknown)
