"""Which blobs the masters fetch from hosts, in which order, and how that gives way."""

import asyncio
from math import inf

import msgspec

from depalma.agent.blobs.right_of_way import RightOfWay
from depalma.ctl.commands.diagnosis.doctor_storage import room_findings
from depalma.master.blobs.master_copies import Claims, Turn
from depalma.model.data.storage import StorageView

MIB = 2**20


def test_results_of_ended_jobs_get_the_room_first():
    claims = Claims({"older": Turn.OLDER_CHECKPOINT, "newest": Turn.NEWEST_CHECKPOINT, "model": Turn.OF_ENDED_JOB})
    sizes = dict.fromkeys(["older", "newest", "input", "model"], MIB)

    assert list(claims.choose(sizes, (), 3 * MIB, lambda _: inf)) == ["model", "input", "newest"]


def test_small_blobs_and_those_with_reserved_room_need_none():
    sizes = {"large": MIB, "small": 2000, "reserved": MIB}

    assert list(Claims().choose(sizes, {"reserved"}, 0, lambda _: inf)) == ["small", "reserved"]


def test_a_share_limits_only_the_uploads_of_its_user():
    claims = Claims(uploaders={"first": "bob", "second": "bob", "hers": "ann"})
    sizes = dict.fromkeys(["first", "second", "hers", "result"], MIB)

    assert list(claims.choose(sizes, (), 9 * MIB, lambda _: MIB)) == ["first", "hers", "result"]


def test_doctor_warns_only_of_a_backlog_that_lasts():
    view = StorageView(
        copies=2, master_bytes=0, master_budget_bytes=9 * MIB, blobs_on_hosts=1, too_few_copies=(), hosts=()
    )
    storage = msgspec.to_builtins(view) | {"backlog_blobs": 1, "backlog_bytes": MIB, "master_room_bytes": 9 * MIB}

    for age_s, status in ((5, "ok"), (700, "warn")):
        assert [finding.status for finding in room_findings(storage | {"backlog_age_s": age_s})] == ["ok", status]


async def test_a_batch_for_the_masters_waits_while_another_is_sent():
    traffic = RightOfWay()
    with traffic.taken():
        held, free = asyncio.create_task(traffic.give()), asyncio.create_task(RightOfWay().give())
        await free
        assert not held.done()
    await held
