"""Nobody can stop a master, or hand an agent what it cannot do, by trying a new option during an upgrade."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from chaos.waiting import guarantee
from depalma import Client, JobHandle, Rejected, __version__
from depalma.model.features import CURRENT_LEVEL, LEVEL_0_1, Capability, level_of_release
from tests.compat.mixed_cluster import MixedCluster, wait_until
from tests.compat.releases import LAST_RELEASE, RELEASES_IN_TURN, released, today
from tests.support.user_projects import write

RELEASES_WITH_A_LEVEL = [name for name in RELEASES_IN_TURN if level_of_release(name) >= Capability.RECORDED_LEVEL]
LONG_COMMAND = """
echo before
until test -e "$0"; do sleep 0.2; done
echo first >ckpt/state
depalmactl checkpoint >&2
echo last >ckpt/state
echo loss=0.5 >&3
echo after
"""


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
        with guarantee():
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


@pytest.mark.timeout(400)
@pytest.mark.parametrize("name", RELEASES_WITH_A_LEVEL)
def test_the_level_of_a_release_rises_with_the_first_new_agent_and_commands_go_on(
    name: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """This is the order of `cluster up`, with the ways back that it takes when a daemon does not come up."""
    old, old_level = released(name, tmp_path_factory), level_of_release(name)
    with MixedCluster(tmp_path, old, masters=1, agents=2) as cluster, cluster.client() as client:
        cluster.start(old)
        wait_until(lambda: feature_level(client) == old_level, what="the release has its level")
        gate = tmp_path / "gate"
        jobs = [start_long_command(client, gate)]

        cluster.exchange("m1", today())
        everyday_work(cluster, client)
        assert feature_level(client) == old_level, "the masters could not go back any more"
        cluster.exchange("m1", old)
        if old_level < Capability.JOB_REMOVAL:
            with pytest.raises(Rejected, match=r"needs Depalma 0\.5"):
                client.remove_jobs(jobs[0])
        everyday_work(cluster, client)
        cluster.exchange("m1", today())

        # Each agent takes over the commands, and the monitor, that the other release has started.
        for release in (today(), old, today()):
            cluster.exchange("h1", release, by=signal.SIGUSR1)
            jobs.append(start_long_command(client, gate))
            wait_until(lambda: feature_level(client) == CURRENT_LEVEL, what="the level has risen")
        everyday_work(cluster, client)
        gate.touch()
        for job in jobs:
            (task,) = job.wait(60).tasks()
            assert (task.state, task.attempt, job.logs()) == ("succeeded", 1, "before\nafter\n")
            assert task.progress.values == {"loss": 0.5}
            job.checkpoint(tmp_path / task.id)
            assert (tmp_path / task.id / "state").read_text() == "last\n"
        assert client.get("/v1/gpus")["hides_gpus"]


@pytest.mark.timeout(400)
def test_agents_of_the_last_release_get_their_level_from_newer_masters(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    oldest = released("0.3", tmp_path_factory)
    with MixedCluster(tmp_path, oldest, masters=1, agents=1) as cluster, cluster.client() as client:
        cluster.start(oldest, "m1")
        cluster.start(released(LAST_RELEASE, tmp_path_factory), "h1")
        cluster.exchange("m1", today())
        wait_until(lambda: feature_level(client), lambda level: level == level_of_release(LAST_RELEASE), what="a level")


def start_long_command(client: Client, gate: Path) -> JobHandle:
    job = client.command(
        ["sh", "-ec", LONG_COMMAND, str(gate)], checkpoint="ckpt", survive_s=300, cpus=0.5, on_host="h1"
    )
    wait_until(lambda: job.view().state == "running" and job.logs() == "before\n", what="the command has begun")
    return job


def everyday_work(cluster: MixedCluster, client: Client) -> None:
    """Today's client uses what 0.4 offered, on h2, whose agent is of the older release."""
    directory = write(cluster.directory / "given", {"small": "a\n", "large": os.urandom(2_000_000)})
    client.add_data("set", directory)
    copy = "cmp given/large set/large && cp given/* ckpt && cp set/small copy"
    options = {"inputs": [directory], "data": ["set"], "outputs": ["copy"], "checkpoint": "ckpt", "on_host": "h2"}
    job = client.command(["sh", "-c", f"{copy} && test $DEPALMA_ATTEMPT = 2"], **options)
    assert job.wait(60).state == "failed"
    job.retry()
    assert job.wait(60).state == "succeeded"
    with client.executor(on_host="h2") as executor:
        assert executor.submit(len, executor.submit(bytes, 2_000_000)).result(60) == 2_000_000
    for command in ("doctor", "top"):
        assert ctl(cluster, command)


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
