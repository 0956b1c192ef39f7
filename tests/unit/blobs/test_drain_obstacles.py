"""When a drained host may be switched off, by what the leader knows of the copies on hosts."""

from __future__ import annotations

import asyncio

import pytest

from depalma.master.blobs.data_locations import DataLocations
from depalma.master.blobs.host_copies import HostCopies
from depalma.master.blobs.host_links import HostLink, HostLinks
from depalma.master.state import commands as c
from depalma.model.protocols.blobs import Holding, Holdings
from tests.unit.state.conftest import Bench


class Leader:
    """A new leader. The state has three hosts, and calls h1 drained."""

    def __init__(self):
        self.bench = bench = Bench()
        for name in ("h1", "h2", "h3"):
            bench.host(name)
        bench.ok(c.DrainHost("", "h1", None, bench.now))
        self.links = HostLinks(lambda: bench.state, DataLocations())
        self.copies = HostCopies(self.links, wanted=2)

    def connect(self, name, *digests, is_durable=True):
        self.links.receive(HostLink(name, None, bool), Holdings(dict.fromkeys(digests, Holding(1, is_durable)), 9))

    def review(self, *required):
        self.copies.required = self.copies.staying = set(required)
        self.copies.knows_missing_data = True

    def obstacle(self, state):
        self.bench.state.hosts["h1"].state = state
        self.links.hosts_changed(["h1"])
        return self.copies.drain_obstacle("h1")


@pytest.mark.parametrize("was_connected", [True, False])
def test_a_silent_holder_is_needed_until_there_are_enough_other_copies(was_connected):
    leader = Leader()
    leader.review("result")
    leader.connect("h2", "result")
    if was_connected:
        leader.connect("h1", "result")
    assert leader.obstacle("suspect")

    leader.connect("h3", "result")
    assert not leader.obstacle("suspect")


def test_a_drained_host_that_is_switched_off_does_not_answer_for_the_data_of_others():
    leader = Leader()
    leader.review("result")
    leader.connect("h1")
    assert not leader.obstacle("suspect")


@pytest.mark.parametrize("state", ["suspect", "lost", "down"])
def test_a_new_leader_lets_no_absent_host_go_before_it_knows_what_is_missing(state):
    leader = Leader()
    assert leader.obstacle(state)

    leader.review("result")
    assert leader.obstacle(state)

    leader.review()
    assert not leader.obstacle(state)


def test_a_cached_copy_is_needed_while_there_is_no_durable_one():
    leader = Leader()
    leader.review("result")
    leader.connect("h1", "result", "on the masters", is_durable=False)
    assert "(1 left)" in leader.obstacle("up")
    assert leader.copies.has_last_copy("h1")

    leader.connect("h2", "result")
    assert not leader.obstacle("up")
    assert not leader.copies.has_last_copy("h1")


def test_a_silent_host_is_not_needed_for_what_the_masters_have_fetched_since():
    leader = Leader()
    leader.connect("h1", "result")
    leader.review()
    assert not leader.obstacle("suspect")
    assert not leader.copies.has_last_copy("h1")


def test_a_drain_waits_for_the_notes_of_the_checkpoints_that_it_has_moved():
    leader = Leader()
    leader.review("weights")
    leader.copies.to_note = {"weights"}
    leader.connect("h1", "weights", is_durable=False)
    for name in ("h2", "h3"):
        leader.connect(name, "weights")

    for name in ("h2", "h3"):
        assert leader.copies.drain_obstacle("h1")
        leader.links.of(name).noted.add("weights")
    assert not leader.copies.drain_obstacle("h1")


def test_a_drain_waits_for_a_blob_whose_job_was_committed_just_after_a_round_of_upkeep():
    leader = Leader()
    leader.review()
    leader.connect("h1", "input")

    async def find_unreferenced():
        await leader.copies.collect((), grace_s=60.0, scan_all=None)

    asyncio.run(find_unreferenced())
    assert leader.obstacle("up")
    assert leader.copies.has_last_copy("h1")

    asyncio.run(find_unreferenced())
    assert not leader.obstacle("up")
