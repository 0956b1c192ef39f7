"""A job fails for lack of disk space only when no host is left that might have room."""

from __future__ import annotations

import pytest

from depalma.master.state import commands as c
from tests.unit.leader.model_lab import Lab
from tests.unit.leader.test_bad_hosts import NO_INPUTS, good, virtual


@pytest.mark.parametrize(("hosts", "fields"), [(1, {}), (2, {"count": 40}), (6, {}), (2, {"count": 2, "gang": 2})])
@virtual
async def test_it_fails_soon_if_all_hosts_lack_room(hosts: int, fields: dict[str, int]) -> None:
    lab = Lab(hosts, lambda *_: NO_INPUTS)
    job = await lab.submit(**fields)
    await lab.advance(30)
    assert job.state() == "failed"


@virtual
async def test_it_waits_for_a_drained_host_and_says_why() -> None:
    lab = Lab(2, lambda host, _: NO_INPUTS if host == "h1" else good(1))
    await lab.execute(c.DrainHost("", "h2", None, lab.wall()))
    job = await lab.submit()
    await lab.advance(60)
    assert "its disk has no room" in lab.leader_services.sessions.review.pause_reason(job.id)

    await lab.execute(c.UndrainHost("", "h2", lab.wall()))
    assert await lab.failed() == 0


@virtual
async def test_it_waits_for_the_tasks_that_fill_the_disk() -> None:
    lab = Lab(1, lambda _, ref: good(30) if ref[0] == 1 or lab.state.jobs[1].is_final else NO_INPUTS)
    await lab.submit()
    await lab.submit()
    assert await lab.failed() == 0
