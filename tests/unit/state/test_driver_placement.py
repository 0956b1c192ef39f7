"""A job gets only cards whose driver its image accepts."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from depalma.master.state import commands as c
from depalma.master.state.queries.never_starts import never_warning
from depalma.model.machines.gpus import Card
from depalma.model.software.driver_requirements import DriverFacts
from depalma.model.software.images import Image, Layer, PlatformImage
from tests.unit.state.test_cards import fit_line

DIGEST = "sha256:" + "0" * 64
OLD = Card("GPU-1", "RTX 4090", 24 << 30, driver=DriverFacts("x86_64", "550.54", "12.4", "geforce"))
NEW = replace(OLD, driver=DriverFacts("x86_64", "580.65", "13.0", "geforce"))
TESLA = replace(OLD, uuid="GPU-2", driver=replace(OLD.driver, brand="tesla"))


def submit(bench, *cards, count=1, requires="cuda>=13.0 brand=tesla,driver>=550", blob="", **options):
    """Returns a job whose image is installed on a host with these cards, or with one GPU that is only a number."""
    bench.host("h1", slots=4, **({} if cards else {"gpus": 1}))
    bench.ok(c.NoteCards("h1", "h1-1", cards, bench.now))
    platform = PlatformImage("x86_64", (Layer(DIGEST, 1, blob),), {"NVIDIA_REQUIRE_CUDA": requires})
    job = bench.submit(count, image=Image("cuda", DIGEST, (platform,)), **options)
    bench.ok(c.NoteEnvironments("h1", "h1-1", (job.request.environment,), (), bench.now))
    bench.dispatch()
    return job


@pytest.mark.parametrize("options", [{"gpus": 1}, {"gpus": 0.5}, {"gpu_memory_bytes": 1 << 30}, {"gpu_model": "4090"}])
def test_a_job_waits_until_the_driver_is_updated(bench, options):
    job = submit(bench, OLD, **options)
    assert not job.running
    assert never_warning(bench.state, job).endswith(
        "it needs a driver for CUDA 13 or newer to run its image, "
        "but the nearest host, h1, has NVIDIA driver 550.54 (CUDA 12.4)."
    )
    bench.ok(c.NoteCards("h1", "h1-1", (NEW,), bench.now))
    bench.dispatch()
    assert job.running


def test_each_card_of_a_host_is_judged_by_itself(bench):
    job = submit(bench, OLD, TESLA, count=2, gpus=1)
    assert [attempt.gpus for attempt in job.running.values()] == [(1,)]


@pytest.mark.parametrize(
    ("cards", "gpus"), [([OLD], 0), ([], 1), ([replace(OLD, driver=None)], 1), ([Card("0", "MI210", 1, "amd")], 1)]
)
def test_nothing_is_required_without_a_known_driver_of_nvidia(bench, cards, gpus):
    assert submit(bench, *cards, gpus=gpus).running


def test_the_driver_is_not_blamed_for_too_few_cards(bench):
    job = submit(bench, OLD, gpus=2)
    assert fit_line(job, bench.state.hosts["h1"]) == "has 1 × RTX 4090 (24 GiB), a task needs 2 GPUs"


@pytest.mark.parametrize(
    "private", [{"blob": "a" * 64}, {"env": {"NVIDIA_REQUIRE_CUDA": "cuda>=13"}}, {"requires": "token13"}]
)
def test_reasons_do_not_tell_private_values(bench, private):
    job = submit(bench, OLD, gpus=1, **private)
    for reason in never_warning(bench.state, job), fit_line(job, bench.state.hosts["h1"]):
        assert "NVIDIA_REQUIRE_*" in reason
        assert "13" not in reason


def test_facts_with_control_characters_are_refused(bench):
    bench.host("h1")
    bench.refused(c.NoteCards("h1", "h1-1", (replace(OLD, driver=DriverFacts("", "\x1b", "")),), bench.now))
