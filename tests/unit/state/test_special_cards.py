"""Cards that cannot be combined, shared or used, and cards whose memory is the host's."""

from __future__ import annotations

import pytest

from depalma.master.leader.hidden_gpus import with_gpus_hidden
from depalma.master.scheduler.candidates import HostOffer
from depalma.master.scheduler.dispatcher import plan
from depalma.master.state.queries.gpus import statuses
from depalma.model import JobSpec
from depalma.model.machines.gpus import Card, CardFilter
from tests.unit.state.test_cards import GIB, fit_line, given, note

SLICES = [Card(f"MIG-{n}", "NVIDIA A100-SXM4-40GB MIG 1g.5gb", 5 * GIB, is_instance=True) for n in range(2)]
UNIFIED = Card("GPU-u", "NVIDIA GB10", 8 * GIB, is_unified=True)  #: as much as the hosts of a bench have


def test_a_task_gets_at_most_one_mig_instance(bench):
    host = note(bench, *SLICES)
    pair, single = bench.submit(1, gpus=2), bench.submit(2, gpus=1)
    bench.dispatch()
    assert (given(pair), given(single)) == ([], [(0, 0), (1, 0)])
    assert "one for a task" in fit_line(pair, host)


def test_a_mig_instance_matches_only_a_model_that_names_a_profile():
    models = ("a100", "a100-40gb", "a100,3g.20gb", "1g.5gb", "a100_1g.5gb", "h100,MIG")
    assert [CardFilter(model).accepts(SLICES[0]) for model in models] == [False] * 3 + [True] * 3


def test_a_card_in_exclusive_mode_is_given_only_whole(bench):
    host = note(bench, Card("GPU-x", "NVIDIA L4", 22 * GIB, is_exclusive=True))
    half, by_memory = bench.submit(1, gpus=0.5), bench.submit(2, gpu_memory_bytes=GIB)
    bench.dispatch()
    assert (given(half), given(by_memory)) == ([], [(0, 100)])
    assert "exclusive mode" in fit_line(half, host)


def test_a_card_on_which_nobody_may_compute_gets_no_task(bench):
    host = note(bench, Card("GPU-x", "T400", GIB, is_prohibited=True), Card("GPU-y", "L4", GIB))
    job = bench.submit(2, gpus=1)
    bench.dispatch()
    assert given(job) == [(1, 0)]
    assert "Prohibited" in next(statuses(bench.state, host)).reason


@pytest.mark.parametrize("on_gpu", [{"gpu_memory_bytes": 6 * GIB}, {"gpus": 0.75}, {"gpus": 1, "memory_bytes": GIB}])
@pytest.mark.parametrize("order", [1, -1])
def test_unified_memory_is_given_out_once(bench, on_gpu, order):
    host = note(bench, UNIFIED)
    first, second = (bench.submit(1, **asked) for asked in (on_gpu, {"memory_bytes": 6 * GIB})[::order])
    plain = bench.submit(1)
    assert {ref[0] for _, ref in bench.dispatch()} == {first.id, plain.id}
    assert "of memory, which its GPU shares, are taken" in fit_line(second, host)
    bench.finish((first.id, 0, 1))
    assert [ref[0] for _, ref in bench.dispatch()] == [second.id]


def test_a_task_on_unified_memory_takes_the_sum_of_both_its_amounts(bench):
    host = note(bench, UNIFIED)
    too_large, job = (bench.submit(9, gpu_memory_bytes=size, memory_bytes=size) for size in (5 * GIB, 2 * GIB))
    bench.dispatch()
    assert (given(too_large), given(job)) == ([], [(0, 25)] * 2)
    assert "which its GPU shares; a task needs 10" in fit_line(too_large, host)


def test_small_requests_for_memory_do_not_starve_one_for_a_unified_gpu(bench):
    note(bench, UNIFIED)
    bench.submit(1, memory_bytes=GIB)
    bench.dispatch()
    bench.submit(1, gpus=1)
    bench.submit(9, memory_bytes=GIB)
    assert bench.dispatch() == []


def test_a_unified_gpu_that_fails_leaves_the_memory_to_other_tasks(bench):
    host = note(bench, UNIFIED)
    bench.submit(1, gpus=1)
    job = bench.submit(1, memory_bytes=6 * GIB)
    offers = {"h1": HostOffer(host.incarnation, host.slots, busy_gpus=(0,))}
    for command in plan(bench.state, offers, {}, bench.now, bench.term, 1000):
        bench.ok(command)
    assert list(host.by_job) == [job.id]


def test_cards_of_amd_are_hidden_by_all_three_variables(bench):
    hidden = with_gpus_hidden(JobSpec(kind="command"), note(bench, Card("0", "gfx90a", GIB, "amd")))
    assert hidden.env == {f"{runtime}_VISIBLE_DEVICES": "" for runtime in ("CUDA", "ROCR", "HIP")}
