"""The rendezvous of a job over several hosts, on any network and with lost frames."""

from random import Random
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from depalma.master.leader.gang_members import GangMembers
from depalma.master.leader.task_messages import TaskMessages
from depalma.model.attempts.rendezvous import Endpoint, Offer, Probe, Roster, next_step
from depalma.model.protocols.agents import MemberState, RendezvousOffer
from tests.unit.state.conftest import Bench

ROSTER = Roster(("a0", "a0"), (2, 2), 3)


def offer_of(rank, addresses=1):
    return Offer(tuple(Endpoint(rank, f"a{number}", 1) for number in range(addresses)), 2, 3)


def test_each_member_gets_its_first_address_that_all_reach_or_a_broken_pair_is_named():
    for rng in map(Random, range(300)):
        ranks = range(rng.randint(1, 5))
        hosts, offers = [f"h{rank}" for rank in ranks], [offer_of(rank, rng.randint(1, 3)) for rank in ranks]
        ways = [(rank, end) for rank in ranks for offer in offers for end in offer.endpoints if end.rank != rank]
        cut = {way for way in ways if rng.random() < 0.15}
        while isinstance(step := next_step(hosts, offers), Probe):
            rank = rng.choice(ranks)  # Answers come in any order.
            tried = tuple((end, "cut" * ((rank, end) in cut)) for end in step.endpoints if end.rank != rank)
            offers[rank] = replace(offers[rank], tried=offers[rank].tried + tried)
        broken = {end for _, end in cut}
        usable = [[end.address for end in offer.endpoints if end not in broken] for offer in offers]
        if all(usable):
            assert step.addresses == tuple(addresses[0] for addresses in usable)
        else:
            named = step.problem.split()[0], step.problem.partition("cannot reach ")[2].partition(",")[0]
            assert named in {(hosts[rank], f"{hosts[end.rank]} at {end.address}") for rank, end in cut}


class Session:
    """The connection of an agent that has got the roster, if it is asked."""

    def __init__(self, host):
        self.host, self.offers, self.killed, self.frames = host, {}, {}, []
        self.faults = {}
        self.send = self.frames.append

    async def ask(self, question):
        return MemberState(question(1).request, ROSTER, is_leaving=False)


@pytest.mark.parametrize("has_finished", [False, True])
async def test_a_member_that_missed_the_roster_does_not_wait_for_ever(has_finished):
    bench, sessions = Bench(), {name: Session(name) for name in ("h1", "h2")}
    for name in sessions:
        bench.host(name)
    job = bench.submit(2, hosts=2)
    bench.dispatch()
    if has_finished:
        bench.finish((1, 0, 1), host=job.running[0].host)
    context, late = SimpleNamespace(state=bench.state, term=1), job.running[1]
    members = GangMembers(context, TaskMessages(context), sessions)
    for fence in (late.fence - 1, late.fence - 1, late.fence, late.fence):  # Those of an earlier run do not count.
        await members.take_offer(sessions[late.host], RendezvousOffer((1, 1, 1), fence, offer_of(1)))
    (frame,) = sessions[late.host].frames
    assert frame.outcome == "returned" if has_finished else frame.step == ROSTER
