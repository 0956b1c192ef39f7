"""Code and arguments of several megabytes, beside agents and clients of earlier releases."""

from __future__ import annotations

import hashlib
import os
import zlib
from pathlib import Path

import pytest

from depalma.archive import pack
from depalma.client import blobs
from tests.compat.mixed_cluster import MixedCluster, wait_until
from tests.compat.releases import released, today

pytestmark = pytest.mark.long


def test_an_older_agent_that_joins_later_gets_all_code_but_no_task_with_chunked_data(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    data, package = os.urandom(2_000_000), tmp_path / "weights"
    package.mkdir()
    (package / "__init__.py").write_text("import os\ndef size(_): return os.path.getsize(__path__[0] + '/data')\n")
    (package / "data").write_bytes(data)
    with MixedCluster(tmp_path, today(), masters=1, agents=2) as cluster, cluster.client() as client:
        cluster.start(today(), "m1", "h1")
        wait_until(lambda: client._run(blobs.takes_chunks()), what="chunked blobs are allowed")
        assert client.add_code(package).missing == ()
        assert not list(tmp_path.glob("m1/blobs/??/*"))
        assert client.code()[0].digest == hashlib.sha256(pack(package, None)[2]).hexdigest()
        assert client.get("/v1/code/1/diff")["files"][0]["name"] == "weights"
        client.roll_back_code(1)
        job = client.map(zlib.crc32, [data], on_host="h2")

        cluster.start(released("0.3", tmp_path_factory), "h2")

        assert list(client.map("weights:size", [0], on_host="h2").wait(60).results()) == [len(data)]
        wait_until(
            lambda: client.get(f"/v1/jobs/{job.id}/why")["verdict"],
            lambda verdict: "h2: large data that its agent is too old to read" in verdict,
            what="`why` names the cause",
        )
        cluster.exchange("h2", today())
        assert list(job.wait(60).results()) == [zlib.crc32(data)]


def test_large_values_go_to_the_masters_at_once_among_hosts_and_clients_of_0_5(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    old = released("0.5", tmp_path_factory)
    program = """
import depalma, os, sys
data = os.urandom(5_000_000)
with depalma.Client(sys.argv[1].split(","), token_file=sys.argv[2]) as client:
    job = client.map(bytes.upper, [client.put(data)], on_host="h2")
    assert list(job.results()) == [data.upper()]
    client.storage()
    print(job.id)
"""
    with MixedCluster(tmp_path, today(), masters=3, agents=3) as cluster, cluster.client() as client:
        cluster.start(today(), "m1", "m2", "m3", "h1")
        wait_until(lambda: client._run(blobs.takes_chunks()), what="the feature level has risen")
        cluster.start(old, "h2", "h3")
        cluster.end("h1")
        wait_until(lambda: [host.name for host in client.storage().hosts] == ["h2", "h3"], what="old hosts are left")

        job = int(old.run("-c", program, ",".join(cluster.urls), cluster.token_file, folder=tmp_path).stdout)

        assert not list(tmp_path.glob("h3/blobs/cache/*.manifest")), "an agent that hands nothing over is no peer"
        for host in ("h2", "h3"):
            cluster.end(host)
        assert list(map(len, client.job(job).results())) == [5_000_000]
