"""Cards that cannot be combined, and cards that cannot be shared."""

from __future__ import annotations

from depalma.leader.hidden_gpus import with_gpus_hidden
from depalma.model import JobSpec
from depalma.model.cards import Card, CardFilter
from tests.unit.state.test_cards import GIB, given, note

SLICES = [Card(f"MIG-{n}", "NVIDIA A100-SXM4-40GB MIG 1g.5gb", 5 * GIB, is_instance=True) for n in range(2)]


def test_a_task_gets_at_most_one_mig_instance(bench):
    host = note(bench, *SLICES)
    pair, single = bench.submit(1, gpus=2), bench.submit(2, gpus=1)
    bench.dispatch()
    assert (given(pair), given(single)) == ([], [(0, 0), (1, 0)])
    assert "one for a task" in host.lacks(pair.request)


def test_a_mig_instance_matches_only_a_model_that_names_a_profile():
    models = ("a100", "a100-40gb", "a100,3g.20gb", "1g.5gb", "a100_1g.5gb", "h100,MIG")
    assert [CardFilter(model).accepts(SLICES[0]) for model in models] == [False] * 3 + [True] * 3


def test_a_card_in_exclusive_mode_is_given_only_whole(bench):
    host = note(bench, Card("GPU-x", "NVIDIA L4", 22 * GIB, is_exclusive=True))
    half, by_memory = bench.submit(1, gpus=0.5), bench.submit(2, gpu_memory_bytes=GIB)
    bench.dispatch()
    assert (given(half), given(by_memory)) == ([], [(0, 100)])
    assert "exclusive mode" in host.lacks(half.request)


def test_cards_of_amd_are_hidden_by_all_three_variables(bench):
    hidden = with_gpus_hidden(JobSpec(kind="command"), note(bench, Card("0", "gfx90a", GIB, "amd")))
    assert hidden.env == {f"{runtime}_VISIBLE_DEVICES": "" for runtime in ("CUDA", "ROCR", "HIP")}
