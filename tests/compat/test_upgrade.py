"""A cluster of the previous release becomes today's, by the manual's steps, while its client works on."""

from __future__ import annotations

import re
import signal

import psutil
import pytest

from chaos.waiting import guarantee
from depalma import Rejected, __version__
from tests.compat.mixed_cluster import MASTERS, MixedCluster, wait_until
from tests.compat.releases import COMMITS, PREVIOUS, released, today
from tests.compat.upgrade_load import under_load
from tests.support.processes import living

pytestmark = pytest.mark.timeout(400)  # Each takes less than a minute, unless the machine is busy.


@pytest.fixture
def old(tmp_path_factory):
    return released(PREVIOUS, tmp_path_factory)


def test_no_call_fails_and_no_task_runs_twice(old, tmp_path):
    with MixedCluster(tmp_path, old, agents=2) as cluster:
        cluster.start(old)
        with cluster.client() as client, under_load(old, cluster.variables, tmp_path, client) as load:
            leader = cluster.leader()
            first, last = (name for name in MASTERS if name != leader)
            cluster.exchange(first, today(), must_serve=False)
            load.goes_on()
            assert not cluster.serves(first), "masters of two releases share no log"
            cluster.exchange(leader, today())
            cluster.exchange(last, today())

            # The old agents finish what they run, and get nothing new.
            wait_until(client.hosts, lambda hosts: all(host.running == host.outliving for host in hosts), what="ends")
            waiting = client.command(["true"])
            assert "cluster up" in "".join(waiting.explain())
            with pytest.raises(Rejected) as refusal:
                client.set_jobs(load.counter.id, timeout_s=3600)
            assert refusal.value.code == "host_too_old"
            assert waiting.view().state == "queued"

            for host in cluster.agents:
                cluster.exchange(host, today(), signal.SIGUSR1)
                load.goes_on()
            assert waiting.wait(60).state == "succeeded"

        with cluster.client() as client:
            assert {each.version for each in (*client.hosts(), *client.masters())} == {__version__}
            with guarantee():
                wait_until(client.masters, lambda views: len({one.state_hash for one in views}) == 1, what="one state")


@pytest.mark.parametrize(("name", "complaint"), [("0.6", "upgrade it first"), (PREVIOUS, "depalmactl cluster up")])
def test_an_agent_waits_for_masters_of_its_release(name, complaint, tmp_path, tmp_path_factory):
    """They would send it jobs in a form that it does not expect. Up to 0.6 they refuse nobody."""
    old = released(name, tmp_path_factory)
    with MixedCluster(tmp_path, old, masters=1, agents=1) as cluster, cluster.client() as client:
        cluster.start(old, "m1")
        cluster.start(today(), "h1", must_serve=False)
        wait_until(lambda: complaint in cluster.tail("h1"), what="the agent's complaint")
        assert client.host("h1").state == "down"

        cluster.exchange("m1", today())

        assert client.command(["true"]).wait(60).state == "succeeded"


def test_the_former_monitor_serves_until_its_host_is_idle(old, tmp_path):
    with MixedCluster(tmp_path, old, masters=1, agents=1) as cluster, cluster.client() as client:
        cluster.start(old)
        script = f"echo $PPID; until [ -e {tmp_path}/gate ]; do sleep 0.05; done"
        job = client.job(client.post("/v1/jobs", {"kind": "command", "argv": ["sh", "-c", script]})["id"])
        former = psutil.Process(int(wait_until(job.logs, what="the job's parent")))
        cluster.exchange("m1", today())
        cluster.exchange("h1", today(), signal.SIGUSR1)

        writes = ["sh", "-ec", "touch $DEPALMA_SCRATCH/out $DEPALMA_CHECKPOINT/a"]
        assert client.command(writes, checkpoint="ckpt", outputs=["out"]).wait(60).state == "succeeded"
        assert client.submit(abs, -1).result(60) == 1  # This leaves an idle worker and a fork server.
        of_former = [former, *former.children(recursive=True)]
        (tmp_path / "gate").touch()

        assert [attempt.state for attempt in job.wait(60).tasks()[0].attempts] == ["succeeded"]
        wait_until(lambda: not living(of_former), what="the end of the former monitor")
        assert client.submit(abs, -2).result(60) == 2
        assert client.command(writes, checkpoint="ckpt", outputs=["out"]).wait(60).state == "succeeded"


def test_an_older_monitor_is_not_taken_over_and_its_command_runs_again(tmp_path, tmp_path_factory):
    older = released(list(COMMITS)[-2], tmp_path_factory)
    with MixedCluster(tmp_path, older, masters=1, agents=1) as cluster, cluster.client() as client:
        cluster.start(older)
        script = f"echo $PPID >{tmp_path}/parent; test $DEPALMA_ATTEMPT = 2 || sleep 600"
        job = client.post("/v1/jobs", {"kind": "command", "argv": ["sh", "-c", script]})["id"]
        wait_until(lambda: client.get("/v1/hosts/h1")["outliving"], what="the command can outlive its agent")
        cluster.end("h1", signal.SIGUSR1)
        cluster.exchange("m1", today())
        former = psutil.Process(int((tmp_path / "parent").read_text()))
        of_former = [former, *former.children(recursive=True)]

        cluster.start(today(), "h1")

        wait_until(lambda: not living(of_former), what="the end of the older monitor and its command")
        assert [attempt.state for attempt in client.job(job).wait(60).tasks()[0].attempts] == ["lost", "succeeded"]


def test_the_previous_client_runs_its_manual_on_todays_cluster(old, tmp_path):
    """Its docs/python.md is a program, which starts a cluster of whatever PYTHONPATH names."""
    page = (old.source / "docs" / "python.md").read_text()
    start, *blocks = re.findall(r"^```python\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    handed_on = f"import os, depalma\nos.environ['PYTHONPATH'] = {str(today().source)!r}\n"
    versions = "print(depalma.__version__, client.masters()[0].version)\n"
    (program := tmp_path / "page.py").write_text("\n".join([handed_on, start, versions, *blocks]))

    printed = old.run("-W", "error", program, folder=tmp_path).stdout

    assert printed.startswith(f"{PREVIOUS}.0 {__version__}\n")
    assert "3 failed [3, 3, 3]\n1\nhello Ada\nhello Alan\n" in printed


def test_the_previous_command_line_works_on_todays_cluster(old, tmp_path):
    """Scripts that run through an upgrade go on calling it."""
    with MixedCluster(tmp_path, today(), masters=1, agents=1) as cluster:
        cluster.start(today())

        def ctl(*arguments):
            return old.run("-m", "depalma.ctl", *arguments, folder=tmp_path, **cluster.variables).stdout

        (tmp_path / "here.sh").write_text('#!/bin/sh\necho "$1" >written\n')
        ctl("run", "here.sh", "two words")
        assert (tmp_path / "written").read_text() == "two words\n"
        assert ctl("map", "--keep-order", "echo {1}-{2} | cat", ":::", "a b", ":::", "1", "2") == "a b-1\na b-2\n"
        assert "echo {1}-{2} | cat" in ctl("show", "last")
        ctl("submit", "--like", "last", "--wait")
        assert ctl("logs", "last") == "a b-1\na b-2\n"
        ctl("cron", "add", "nightly", "@yearly", "--mail-type", "end", "true")
        assert "nightly" in ctl("cron", "ls")
        assert "h1" in ctl("host", "ls")
