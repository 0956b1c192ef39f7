"""Arguments, results and files of several megabytes, between a client and a cluster of different releases."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compat.mixed_cluster import MixedCluster
from tests.compat.releases import Release
from tests.compat.test_mixed_releases import client_and_cluster, old  # noqa: F401

pytestmark = pytest.mark.long

SCRIPT = """
import os, pathlib
from depalma import Client

data = os.urandom(3_000_000)
pathlib.Path("given").write_bytes(data)
with Client() as client:
    assert client.submit(bytes.upper, data).result() == data.upper()
    job = client.command(["cp", "given", "made"], inputs=["given"], outputs=["made"])
    next(iter(job.as_completed())).outputs("back")
    assert [path.read_bytes() for path in pathlib.Path("back").rglob("made")] == [data]
"""


def test_large_data_goes_there_and_back(client_and_cluster: tuple[Release, Release], tmp_path: Path) -> None:  # noqa: F811
    mine, theirs = client_and_cluster
    (tmp_path / "main.py").write_text(SCRIPT)
    with MixedCluster(tmp_path, theirs, masters=1, agents=1) as cluster:
        cluster.start(theirs)
        where = {"DEPALMA_MASTERS": ",".join(cluster.urls), "DEPALMA_TOKEN_FILE": str(cluster.token_file)}
        mine.run("main.py", folder=tmp_path, **where)
