"""In place of the fixture `cluster`, for modules that need no fail-over."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from depalma import LocalCluster
from tests.system.calm import CALM, START_S


@pytest.fixture(scope="module", name="cluster")
def small_cluster(start_cluster) -> Iterator[LocalCluster]:
    """One master, and one agent with two slots."""
    made = start_cluster(masters=1, agents=1, slots=2, settings=CALM, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture(scope="module", name="cluster")
def cluster_of_two_hosts(start_cluster) -> Iterator[LocalCluster]:
    """One master, and two agents with two slots each."""
    made = start_cluster(masters=1, agents=2, slots=2, settings=CALM, start_s=START_S)
    yield made
    assert made.stop() == []
