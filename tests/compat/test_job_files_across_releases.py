"""A pipeline that release 0.5 could run still runs when some of its programs are of today's release."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.waiting import wait_until
from depalma.client.routes import plain
from depalma.model.features import CURRENT_LEVEL
from tests.compat.mixed_cluster import MixedCluster
from tests.compat.releases import need_agents_of, released, today

pytestmark = pytest.mark.long

OLD_CLIENT = """
import depalma, os, warnings
warnings.simplefilter("ignore")
with depalma.Client() as client:
    print(client.job("next").view().state, *sorted(os.listdir(client.job("fit").outputs("got", everything=True))))
"""


def test_an_input_by_name_during_an_upgrade(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    old = released("0.5", tmp_path_factory)
    need_agents_of(old)
    with MixedCluster(tmp_path, old, masters=1, agents=2) as cluster, cluster.client() as client:
        cluster.start(old, "m1", "h1")
        cluster.start(today(), "h2")
        line = "mkdir empty; echo 1 | tee log out >ckpt/w"
        client.command(["sh", "-c", line], name="fit", outputs=["out"], checkpoint="ckpt", on_host="h2")

        def next_step(host: str) -> str:
            argv = ["sh", "-c", "test -d empty && cat log out own/w"]
            job = client.command(argv, name="next", inputs="job:fit", checkpoint="own=job:fit.0", on_host=host)
            return job.wait(60).logs()

        assert next_step("h2") == "1\n1\n1\n"
        cluster.exchange("m1", today())
        wait_until(
            lambda: client._run(plain.get("/v1/masters"))["feature_level"] == CURRENT_LEVEL,
            within_s=60,
            what="the level rises",
        )

        assert next_step("h1") == "1\n1\n1\n"
        assert old.run("-c", OLD_CLIENT, folder=tmp_path, **cluster.variables).stdout == "succeeded log out\n"
