"""These tests run on the machine's own NVIDIA card, which nothing else should use meanwhile.

They need no network, and change no setting of the card. DEPALMA_TEST_GPU_PYTHON names a Python with PyTorch and JAX.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from depalma import Client, LocalCluster
from depalma.agent.gpus.meter import GpuMeter
from depalma.model.machines.gpus import Card
from tests.support.gpus import build_card_user
from tests.system.calm import CALM, START_S
from tests.system.conftest import ctl, environment, wait_until  # noqa: F401


@pytest.fixture(autouse=True, scope="session")
def card() -> Iterator[Card]:
    """The first card, which is the only one that the clusters of these tests see."""
    with closing(GpuMeter()) as meter:
        meter.measure()
    if not meter.cards or meter.cards[0].vendor != "nvidia":
        pytest.skip("this kernel has no NVIDIA card")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CUDA_VISIBLE_DEVICES", meter.cards[0].uuid)
        yield meter.cards[0]


@pytest.fixture(scope="session")
def python() -> str:
    return os.environ.get("DEPALMA_TEST_GPU_PYTHON") or pytest.skip("needs DEPALMA_TEST_GPU_PYTHON")


@pytest.fixture(scope="session")
def top() -> Iterator[Path]:
    """A directory that every account can reach."""
    with tempfile.TemporaryDirectory(prefix="gpu") as name:
        os.chmod(name, 0o755)
        yield Path(name)


@pytest.fixture(scope="session")
def card_user(top) -> str:
    (top / "programs").mkdir()
    return build_card_user(top / "programs")


@pytest.fixture(scope="module")
def cluster(card) -> Iterator[LocalCluster]:
    with LocalCluster(masters=3, agents=2, slots=8, settings=CALM, start_s=START_S) as made:
        yield made


@pytest.fixture
def client(cluster, wait_until) -> Iterator[Client]:  # noqa: F811
    with cluster.client() as made:
        wait_until(made.gpus, lambda gpus: gpus and all(gpu.state == "free" for gpu in gpus))
        yield made
        for job in made.jobs():
            made.job(job.id).cancel()
