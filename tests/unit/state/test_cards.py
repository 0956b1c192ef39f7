"""Requests for GPU memory and models, matched card by card."""

from __future__ import annotations

import random

import pytest

from depalma.common.config import Settings
from depalma.master.leader.hidden_gpus import hides_gpus
from depalma.master.leader.renamed_hosts import hand_over
from depalma.master.scheduler.candidates import HostOffer
from depalma.master.scheduler.preemption import preemptions
from depalma.master.state import commands as c
from depalma.master.state.queries.fit_texts import fit_text
from depalma.master.state.queue.eligibility import fit_now
from depalma.model import JobSpec
from depalma.model.machines.gpus import Card, is_model
from depalma.model.submission.job_changes import JobChanges, changed_spec
from tests.support.random_policy import some_cards
from tests.unit.state.conftest import facts

GIB = 1 << 30
LARGE, SMALL = Card("GPU-l", "NVIDIA A100-SXM4-80GB", 80 * GIB), Card("GPU-s", "NVIDIA GeForce RTX 4090", 24 * GIB)


def note(bench, *cards, name="h1"):
    if name not in bench.state.hosts:
        bench.host(name, slots=16)
    bench.ok(c.NoteCards(name, f"{name}-1", cards, bench.now))
    return bench.state.hosts[name]


def fit_line(job, host):
    return fit_text(fit_now(job.request, host, host.slots), job.request, host)


def given(job):
    return [(*attempt.gpus, attempt.gpu_parts) for attempt in job.running.values()]


def test_models_are_matched_by_whole_words():
    assert all(is_model(LARGE.model, wanted) for wanted in ("a100", "A100_80GB", "h100, a100", LARGE.model))
    assert not any(is_model(LARGE.model, wanted) for wanted in ("a10", "a100-40gb", "100"))
    assert all(is_model(SMALL.model, wanted) for wanted in ("4090", "rtx4090", "rtx_4090"))


@pytest.mark.parametrize(
    "wrong",
    [{"gpus": 0.5, "gpu_memory_bytes": 1}, {"gpu_memory_bytes": -1}, {"gpu_model": "a100,"}, {"idle_gpu_s": 1.0}],
)
def test_meaningless_requests_are_refused(bench, wrong):
    refusal = bench.refused(c.SubmitJob("", JobSpec(kind="command", argv=("true",), **wrong), 1.0))
    assert refusal.message.startswith(next(iter(wrong)))


@pytest.mark.parametrize("gang", [0, 5])
def test_memory_is_a_different_part_of_each_card(bench, gang):
    host = note(bench, LARGE, SMALL)
    job = bench.submit(10, gpu_memory_bytes=20 * GIB, gang=gang)
    bench.dispatch()
    assert given(job) == [(1, 84), *[(0, 25)] * 4]
    assert fit_line(job, host) == "fits, but no suitable GPU has 20 GiB free: GPU 1 has 3.84 GiB free"


def test_one_card_has_to_meet_all_demands(bench):
    note(bench, LARGE, SMALL)
    bench.host("only-a-number", gpus=4)
    bench.submit(gpu_model="4090", gpu_memory_bytes=30 * GIB)
    bench.submit(gpus=2, gpu_memory_bytes=30 * GIB)
    assert bench.dispatch() == []


def test_a_reservation_keeps_only_the_cards_that_suit(bench):
    note(bench, LARGE, SMALL)
    bench.submit(gpu_memory_bytes=30 * GIB)
    bench.dispatch()
    waiting, delaying = bench.submit(gpu_model="a100"), bench.submit(gpu_memory_bytes=31 * GIB)
    harmless = bench.submit(gpus=1)
    bench.dispatch()
    assert [given(job) for job in (waiting, delaying, harmless)] == [[], [], [(1, 0)]]


def test_among_many_full_hosts_the_nearest_is_reserved_and_freed_cards_are_noticed(bench):
    for number in range(12):
        note(bench, LARGE, name=f"h{number}")
        bench.submit(gpus=0.5 if number == 9 else 0.7, on_host=f"h{number}")
    bench.dispatch()
    whole, small = bench.submit(2, gpus=1), bench.submit(gpus=0.4)
    assert bench.dispatch() == [], "the only card with room for the small one is kept"
    bench.finish((4, 0, 1), host="h3")
    assert bench.dispatch() == [("h3", (whole.id, 0, 1))]
    note(bench, LARGE, SMALL, name="h5")
    assert bench.dispatch() == [("h5", (whole.id, 1, 1)), ("h9", (small.id, 0, 1))]


def test_only_the_holder_of_a_suitable_card_is_preempted(bench):
    note(bench, LARGE, SMALL)
    for _ in range(2):
        bench.submit(gpus=1)
        bench.dispatch()
        bench.tick()
    bench.submit(gpu_memory_bytes=30 * GIB, priority=5, preempt=True)
    assert [each.refs for each in preemptions(bench.state, {"h1": HostOffer("h1-1", 16)}, set())] == [((1, 0, 1),)]


def test_quotas_count_the_part_that_was_given_also_after_a_change(bench):
    note(bench, LARGE)
    bench.ok(c.SetQuota("", "user", "ann", {"gpus": 0.6}, bench.now))
    job = bench.submit(9, gpu_memory_bytes=20 * GIB, user="ann")
    bench.dispatch()
    bench.ok(c.SetJobs("", (job.id,), bench.now, changes=JobChanges(gpu_memory_bytes=8 * GIB)))
    bench.dispatch()
    assert given(job) == [(0, 25), (0, 25), (0, 10)]


@pytest.mark.parametrize(
    ("before", "changes", "after"),
    [
        ({"gpu_model": "a100", "idle_gpu_s": 5}, {"gpus": 0}, {}),
        ({"gpu_model": "a100"}, {"gpu_model": ""}, {"gpus": 1}),
        ({"gpus": 0.5}, {"gpu_memory_bytes": GIB}, {"gpu_memory_bytes": GIB}),
    ],
)
def test_a_change_drops_what_it_makes_meaningless(before, changes, after):
    assert changed_spec(JobSpec(kind="command", **before), changes) == JobSpec(kind="command", **after)


def test_held_and_kept_cards_stay_the_same_when_the_list_changes(bench):
    host = note(bench, SMALL, LARGE)
    job = bench.submit(2, gpu_model="a100")
    bench.dispatch()
    bench.ok(c.SetOwner("", "h1", {"keep_gpus": "0"}, bench.now))
    assert "numbers up to 1" in bench.refused(c.SetOwner("", "h1", {"keep_gpus": "2"}, bench.now)).message
    note(bench, LARGE)
    assert (host.cards_of(job.running[0].gpus), bench.dispatch()) == ((LARGE,), [])
    bench.finish((job.id, 0, 1))
    note(bench, LARGE, SMALL)
    assert host.offered_gpus == [0]
    for command in hand_over(host, bench.host("renamed"), bench.now):
        bench.ok(command)
    assert note(bench, SMALL, LARGE, name="renamed").offered_gpus == [1]


@pytest.mark.parametrize(("first_agent", "hides"), [("0.1.0", False), ("0.4.0", True)])
def test_only_new_clusters_hide_gpus_by_default(bench, first_agent, hides):
    bench.ok(c.AddHost("", "h1", (), {}, 0, 2, 1, bench.now))
    bench.ok(c.HostUp("h1", "h1-1", facts(version=first_agent), bench.now))
    bench.up(life=2)
    assert hides_gpus(Settings(), bench.state) == hides
    assert hides_gpus(Settings(hide_gpus=not hides), bench.state) != hides


@pytest.mark.parametrize("seed", range(5))
def test_every_plan_is_accepted_and_no_card_is_overbooked(bench, seed):
    rng = random.Random(seed)
    bench.ok(c.SetQuota("", "user", "ann", {"gpus": 2}, bench.now))
    for _ in range(20):
        host = note(bench, *some_cards(rng), name=rng.choice(["h1", "h2"]))
        bench.finish(*rng.sample(list(host.attempts), len(host.attempts) // 2), host=host.name)
        wanted = {"gpus": rng.choice([0, 0, 1, 2]), "gpu_memory_bytes": rng.choice([0, 5, 20]) * GIB}
        bench.submit(
            2, **wanted, gpu_model=rng.choice(["", "a100"]), gang=rng.choice([0, 2]), user=rng.choice(["ann", ""])
        )
        bench.dispatch()
        for host in bench.state.hosts.values():
            for gpu, card in enumerate(host.cards):
                specs = [bench.state.jobs[ref[0]].spec for ref, each in host.attempts.items() if gpu in each.gpus]
                assert sum(spec.gpu_memory_bytes for spec in specs) <= card.memory_bytes
                assert all(spec.gpu_model in card.model.lower() for spec in specs)


def test_an_absurd_count_of_gpus_does_not_use_up_the_memory_of_the_masters(bench):
    host = bench.host("h1")
    bench.ok(c.HostUp("h1", "h1-2", facts(gpus=2**53), bench.now))
    assert host.gpu_count == 100_000
