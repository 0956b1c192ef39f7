"""Nobody can stop a master, or hand an agent what it cannot do, by trying a new option during an upgrade."""

from __future__ import annotations

from pathlib import Path

import pytest

from depalma import Client, Rejected, __version__
from depalma.model.features import CURRENT_LEVEL, LEVEL_0_1
from tests.compat.mixed_cluster import MixedCluster, wait_until
from tests.compat.releases import released, today


@pytest.mark.timeout(400)
def test_a_new_option_waits_for_all_masters_and_its_task_for_a_new_agent(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    old = released("0.3", tmp_path_factory)
    with MixedCluster(tmp_path, old, agents=2) as cluster, cluster.client() as client:
        cluster.start(old)
        cluster.exchange("m1", today())
        cluster.exchange("h1", today())
        let_lead(cluster, client, "m2")
        the_new_option_is_refused(client, "upgrade the leader")
        with pytest.raises(Rejected, match="upgrade the leader"):
            client.declare_host_lost("h2")
        let_lead(cluster, client, "m1")
        the_new_option_is_refused(client, "upgrade m2 (0.3.0), m3 (0.3.0) first")
        released_features_work(cluster, client)
        the_commands_show_who_runs_what(cluster)
        wait_until(client.masters, lambda views: len({one.state_hash for one in views}) == 1, what="one state")

        cluster.exchange("m2", today())
        cluster.end("m3")
        the_new_option_is_refused(client, "upgrade m3 (")  # it might come back as it was
        assert feature_level(client) == LEVEL_0_1
        cluster.start(today(), "m3")
        wait_until(lambda: feature_level(client) == CURRENT_LEVEL, what="the level has risen")

        job = client.command(["true"], survive_s=60, on_host="h2")
        assert client.command(["true"], on_host="h2").wait(60).state == "succeeded"
        assert job.view().state == "queued"
        assert "newer agent" in ctl(cluster, "why", str(job.id))
        cluster.exchange("h2", today())
        assert job.wait(60).state == "succeeded"
        assert f"{__version__} everywhere, at feature level {CURRENT_LEVEL}" in ctl(cluster, "doctor")


def let_lead(cluster: MixedCluster, client: Client, master: str) -> None:
    if cluster.leader() != master:
        client.transfer(master)


def feature_level(client: Client) -> int:
    return int(client.get("/v1/masters")["feature_level"])


def ctl(cluster: MixedCluster, *arguments: str) -> str:
    where = ["--masters", cluster.urls[0], "--token-file", cluster.token_file]
    return today().run("-m", "depalma.ctl", *where, *arguments, folder=cluster.directory, code=None).stdout


def the_new_option_is_refused(client: Client, advice: str) -> None:
    """On each way by which a job's options enter the log."""
    graph = client.graph()
    graph.command("only", ["true"], survive_s=60)
    for submit in (
        lambda: client.command(["true"], survive_s=60),
        lambda: client.map(abs, [1], survive_s=60),
        lambda: client.add_schedule("daily", "@daily", ["true"], survive_s=60),
        graph.submit,
    ):
        with pytest.raises(Rejected) as refusal:
            submit()
        assert refusal.value.code == "old_masters"
        assert advice in str(refusal.value)


def released_features_work(cluster: MixedCluster, client: Client) -> None:
    """Those that are refused beside a master of 0.1."""
    held = client.command(["true"], array=2, hold=True)
    ctl(cluster, "cancel", f"{held.id}.1")
    assert held.view().tasks.cancelled == 1
    client.add_user("ann")
    assert [user.name for user in client.users()] == ["ann"]


def the_commands_show_who_runs_what(cluster: MixedCluster) -> None:
    for command in ("version", "doctor"):
        printed = ctl(cluster, command)
        assert f"0.3.0 (m2, m3), {__version__} (m1)" in printed
        assert f"0.2/0.3 (h2), {__version__} (h1)" in printed
    lines = (ctl(cluster, "master", "ls") + ctl(cluster, "host", "ls")).splitlines()
    rows = {line.split()[0]: line.split() for line in lines}
    for name, version in {"m1": __version__, "m2": "0.3.0", "h1": __version__, "h2": "0.2/0.3"}.items():
        assert version in rows[name]
