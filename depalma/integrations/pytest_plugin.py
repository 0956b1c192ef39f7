"""Fixtures for the tests of programs that use Depalma. pytest loads this in every run, so it imports little."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

import depalma


@pytest.fixture(scope="session")
def depalma_cluster_options() -> dict[str, Any]:
    """The arguments of `LocalCluster` for `depalma_cluster`; define a fixture of this name for others."""
    return {"masters": 1, "agents": 1, "slots": 2}


@pytest.fixture(scope="session")
def depalma_cluster(depalma_cluster_options: dict[str, Any]) -> Iterator[depalma.LocalCluster]:
    """A cluster of real processes on this machine, started once for all tests."""
    with depalma.LocalCluster(**depalma_cluster_options) as cluster:
        yield cluster


@pytest.fixture
def depalma_client(depalma_cluster: depalma.LocalCluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[depalma.Client]:
    """A client of `depalma_cluster`. During the test, `Client()` and `depalmactl` use that cluster too.

    Jobs that the test leaves unfinished are cancelled, so that they take no slots from the next one.
    """
    from depalma.integrations.unfinished_jobs import unfinished_jobs

    for name in ("DEPALMA_TOKEN", "DEPALMA_CONTEXT"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("DEPALMA_MASTERS", ",".join(depalma_cluster.masters))
    monkeypatch.setenv("DEPALMA_TOKEN_FILE", depalma_cluster.token_file)
    monkeypatch.setenv("DEPALMA_CA", depalma_cluster.ca)
    with depalma_cluster.client() as own, depalma_cluster.client() as client:  # the test may close the one it gets
        before = unfinished_jobs(own)
        yield client
        if left := unfinished_jobs(own) - before:
            own.cancel(*left)
            for job_id in left:
                own.job(job_id).wait()
