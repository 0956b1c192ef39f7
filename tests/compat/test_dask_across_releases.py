"""A `DepalmaCluster` runs on the hosts of the last release, and that release's runs on today's hosts."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.network import Network
from chaos.requirements import missing
from tests.compat.mixed_cluster import MixedCluster
from tests.compat.releases import released, today

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

SCRIPT = """
import dask, distributed
from depalma.integrations.dask import DepalmaCluster

dask.config.set({"mine": "arrived", "distributed.comm.timeouts.connect": "300s"})
with DepalmaCluster(1) as cluster, distributed.Client(cluster) as client:
    print(client.submit(dask.config.get, "mine", "not sent").result())
"""


@pytest.mark.parametrize("older", ["hosts", "client"])
def test_dask_runs_with_one_side_of_an_older_release(older: str, tmp_path_factory, tmp_path: Path) -> None:
    if reason := missing():
        pytest.skip(reason)
    old = released("0.5", tmp_path_factory)
    hosts, client = (old, today()) if older == "hosts" else (today(), old)
    with Network([]), MixedCluster(tmp_path, hosts, masters=1, agents=1) as cluster:
        cluster.start(hosts)
        done = client.run("-c", SCRIPT, folder=tmp_path, timeout_s=400, **cluster.variables)
    assert done.stdout == ("arrived\n" if older == "hosts" else "not sent\n")
