"""A master of release 0.5 and one of today read each other's archive, and today's command line ranks with both."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from chaos.waiting import wait_until
from depalma import Rejected
from tests.compat.mixed_cluster import MixedCluster
from tests.compat.releases import need_agents_of, released, today

pytestmark = pytest.mark.long


def test_archived_sweeps_during_an_upgrade(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    old = released("0.5", tmp_path_factory)
    need_agents_of(old)
    cluster = MixedCluster(tmp_path, old, masters=1, agents=1)
    description = json.loads(cluster.file.read_text())
    description["settings"]["history_jobs"] = 1
    cluster.file.write_text(json.dumps(description))
    with cluster, cluster.client() as client:

        def archived_sweep(*losses: str) -> int:
            job = client.command(["sh", "-c", 'echo "loss=$1" >&3', "sh", "{}"], arguments=losses).wait(60)
            client.command(["true"]).wait(60)
            wait_until(lambda: client.job(job.id).view().archived, within_s=70, what="the sweep is archived")
            return job.id

        cluster.start(old, "m1", "h1")
        first = archived_sweep("4", "2")
        cluster.exchange("m1", today())
        second = archived_sweep("3", "1")
        rows = client.compare(first, second, sort="loss")
        assert [(row["loss"], row["argument"]) for row in rows] == [(1, 1), (2, None), (3, 3), (4, None)]

        cluster.exchange("m1", old)
        words = ("-m", "depalma.ctl", "show", str(second), "--sort", "loss")
        assert today().run(*words, folder=tmp_path, **cluster.variables).stdout.splitlines()[1].split()[-1] == "1"
        with pytest.raises(Rejected, match=r"0\.6"):
            client.compare(first, second)
