"""A machine that sleeps for longer than its lease, and wakes on another network."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from chaos.lab.cluster import LabCluster
from chaos.lab.ledger import Ledger
from chaos.lab.work import SteadyWork
from chaos.network import Network
from chaos.waiting import wait_until
from depalma.agent.monitor.clock import boottime


@pytest.mark.timeout(240)
@pytest.mark.usefixtures("unseen")
def test_a_host_that_slept_kills_what_has_moved_and_works_again(needs: Callable[..., None], tmp_path: Path) -> None:
    """The ledger is not told of the sleep, which shows that it finds two real attempts at once."""
    needs("flock", "setpriv")
    with Network(["m1", "h1", "h2"]) as network:
        cluster = LabCluster(network, tmp_path, masters=1, agents=2, settings={"lease_s": 5.0})
        with cluster.started() as client:
            ledger = Ledger(stuck_s=600, wake_s=2)
            work = SteadyWork(client, ledger, tmp_path, boottime() + 600)
            work.submit([600])
            wait_until(lambda: list(work.check_again()) or list(work.check()), within_s=60, what="it runs", every_s=0.2)
            host = ledger.hosts["1.0", 1]

            cluster.sleep(host)
            found = wait_until(lambda: list(work.check()), within_s=60, what="the task has moved", every_s=0.2)
            assert found == [f"I3: attempts 1 (on {host}) and 2 of 1.0 lived at once"]
            network.move(host)
            cluster.wake(host)

            assert client.command(["true"], on_host=host).wait(60).state == "succeeded"
            assert client.host(host).address == network.address(host)
            assert list(work.check_again()) == [f"a process of attempt 2 of 1.0 is left on {ledger.hosts['1.0', 2]}"]
