"""An upgrade under running commands leaves the former monitor at work, until the host is idle."""

from __future__ import annotations

import signal

import psutil

from tests.compat.mixed_cluster import MixedCluster, wait_until
from tests.compat.releases import released, today
from tests.support.processes import living


def monitor_of(job):
    return psutil.Process(int(wait_until(job.logs, what="the job's parent")))


def test_a_monitor_of_an_older_release_is_named_and_then_replaced(tmp_path, tmp_path_factory):
    with MixedCluster(tmp_path, today(), masters=1, agents=1) as cluster:
        cluster.start(today(), "m1")
        cluster.start(released("0.5", tmp_path_factory), "h1")
        with cluster.client() as client:

            def outliving(name):
                return client.command(["sh", "-c", f"echo $PPID; until [ -e {tmp_path}/{name} ]; do sleep 0.05; done"])

            def finish(job, name):
                (tmp_path / name).touch()
                assert [attempt.state for attempt in job.wait(60).tasks()[0].attempts] == ["succeeded"]

            def is_warned():
                return "older than 0.6" in str(client.command(["true"], checkpoint="ckpt").wait(60).tasks()[0])

            first = outliving("first")
            former = monitor_of(first)
            for _ in range(2):  # The second agent of today must still know whose monitor it has.
                cluster.exchange("h1", today(), signal.SIGUSR1)
            assert is_warned()
            assert client.submit(abs, -1).result(60) == 1  # This leaves an idle worker and a fork server.
            of_former = [former, *former.children(recursive=True)]
            finish(first, "first")
            wait_until(lambda: not living(of_former), what="the end of the former monitor")

            assert not is_warned()
            assert client.submit(abs, -2).result(60) == 2
            second = outliving("second")
            monitor_of(second)
            cluster.exchange("h1", today(), signal.SIGUSR1)  # The new monitor can be inherited in its turn.
            assert not is_warned()
            finish(second, "second")
