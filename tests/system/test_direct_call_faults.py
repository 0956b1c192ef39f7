"""Hosts, leaders and the program itself are killed, frozen and cut off under trees of calls that skip the log."""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from chaos.network import HUB
from chaos.waiting import guarantee
from depalma import Executor, LocalCluster
from tests.support.direct_calls import held_values, is_alive
from tests.support.separate_hosts import separate_hosts
from tests.system.calm import CALM, START_S

WAIT_S = 120
LEAVES = 16
SHORT_LEASES = {"lease_s": 3.0, "heartbeat_s": 0.3}


def submit_tree(executor: Executor, place: Path):
    """Submits a tree over large values, whose last two leaves wait for the file `gate`. Returns its root.

    Each try of a call holds a lock and leaves a line, so an overlap fails the call, and repeats can be counted.
    """

    def node(name: str, *parts: bytes) -> bytes:
        with (place / name).open("a") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            print(os.environ["DEPALMA_HOST"], os.getpid(), file=file, flush=True)
            while name in ("leaf-14", "leaf-15") and not (place / "gate").exists():
                time.sleep(0.01)
        return bytes([sum(part[0] for part in parts) or 1]) * 200_000

    level = [executor.submit(node, f"leaf-{number}") for number in range(LEAVES)]
    while len(level) > 1:
        pairs = enumerate(zip(level[::2], level[1::2], strict=True))
        level = [executor.submit(node, f"node-{len(level)}-{number}", *pair) for number, pair in pairs]
    return level[0]


def await_gate(place: Path, wait_until) -> list[tuple[str, int]]:
    """Waits until two calls stand at the gate and others have ended. Returns the hosts and processes of those two."""
    names = ("leaf-14", "leaf-15", "node-4-0")
    wait_until(lambda: all((place / name).exists() and (place / name).read_text() for name in names))
    words = [(place / name).read_text().split() for name in names[:2]]
    return [(host, int(pid)) for *_, host, pid in words]


def tries(place: Path) -> set[int]:
    return {len(path.read_text().splitlines()) for path in place.glob("*-*")}


@pytest.mark.parametrize("fault", ["killed", pytest.param("frozen", marks=pytest.mark.long)])
def test_the_loss_of_the_leader_disturbs_no_call(fresh_cluster, tmp_path: Path, wait_until, fault: str) -> None:
    cluster: LocalCluster = fresh_cluster(masters=3, agents=2, slots=2, settings=CALM, start_s=START_S)
    with cluster.client() as client, client.executor(durable=False, in_scratch=True) as executor:
        root = submit_tree(executor, tmp_path)
        await_gate(tmp_path, wait_until)
        leader = cluster.leader()
        (cluster.kill if fault == "killed" else cluster.pause)(leader)
        client.command(["true"], cpus=0.1).wait(WAIT_S)
        (tmp_path / "gate").touch()
        assert root.result(WAIT_S)[0] == LEAVES
    assert tries(tmp_path) == {1}
    if fault == "frozen":
        cluster.resume(leader)


@pytest.mark.parametrize("fault", ["killed", "frozen"])
def test_the_calls_and_values_of_a_lost_host_come_again(fresh_cluster, tmp_path: Path, wait_until, fault) -> None:
    cluster: LocalCluster = fresh_cluster(masters=1, agents=2, slots=2, settings=SHORT_LEASES, start_s=START_S)
    with cluster.client() as client, client.executor(durable=False, in_scratch=True) as executor:
        root = submit_tree(executor, tmp_path)
        (host, pid), _ = await_gate(tmp_path, wait_until)
        (cluster.kill if fault == "killed" else cluster.pause)(host)
        with guarantee():
            wait_until(lambda: not is_alive(pid))
        (tmp_path / "gate").touch()
        assert root.result(WAIT_S)[0] == LEAVES
        assert len((tmp_path / "leaf-14").read_text().splitlines()) > 1
        if fault == "frozen":
            cluster.resume(host)
        del root
        wait_until(lambda: held_values(cluster), lambda held: held == (0, 0))


@pytest.mark.long
@pytest.mark.parametrize("cut_from", ["the masters", "the program", "the other host", "all"])
def test_a_tree_survives_a_cut_of_one_host(tmp_path: Path, wait_until, cut_from: str) -> None:
    with separate_hosts(tmp_path, masters=1, **SHORT_LEASES) as lab, lab.client() as client:
        lab.network.heal()
        with client.executor(durable=False, in_scratch=True) as executor:
            root = submit_tree(executor, lab.shared)
            (host, pid), _ = await_gate(lab.shared, wait_until)
            others = {"the masters": ["m1"], "the program": [HUB], "the other host": lab.agents}
            lab.network.cut(host, others.get(cut_from, ["m1", HUB, *lab.agents]))
            if cut_from in ("the masters", "all"):
                with guarantee():
                    wait_until(lambda: not is_alive(pid))
            (lab.shared / "gate").touch()
            assert root.result(WAIT_S)[0] == LEAVES
            lab.network.heal()
    assert cut_from != "the other host" or tries(lab.shared) == {1}


def test_a_value_is_computed_again_after_its_executor_has_ended(fresh_cluster) -> None:
    cluster: LocalCluster = fresh_cluster(masters=1, agents=2, slots=1)
    with cluster.client() as client:
        with client.executor(durable=False) as executor:
            value = executor.submit(lambda data: data * 2, executor.submit(bytes, 200_000))
        cluster.kill(value.host)
        assert value.result(WAIT_S) == bytes(400_000)


PROGRAM = """
import sys
from pathlib import Path
from depalma import Executor
from tests.system.test_direct_call_faults import submit_tree

with Executor(durable=False, in_scratch=True) as executor:
    print(submit_tree(executor, Path(sys.argv[1])).result()[0])
"""


@pytest.mark.parametrize("fault", ["killed", pytest.param("asleep", marks=pytest.mark.long)])
def test_nothing_remains_of_a_program_that_is_gone(fresh_cluster, tmp_path: Path, wait_until, fault) -> None:
    cluster: LocalCluster = fresh_cluster(masters=1, agents=2, slots=2, settings=SHORT_LEASES, start_s=START_S)
    variables = {"DEPALMA_MASTERS": ",".join(cluster.masters), "DEPALMA_TOKEN_FILE": cluster.token_file}
    top = Path(__file__).parents[2]
    argv = [sys.executable, "-c", PROGRAM, tmp_path]
    with subprocess.Popen(argv, env=os.environ | variables, cwd=top, stdout=subprocess.PIPE, text=True) as program:
        try:
            await_gate(tmp_path, wait_until)
            assert held_values(cluster)[0] > 0
            program.send_signal(signal.SIGKILL if fault == "killed" else signal.SIGSTOP)
            workers = {int(path.read_text().split()[-1]) for path in tmp_path.glob("leaf-*")}
            with guarantee():
                wait_until(lambda: (held_values(cluster), any(map(is_alive, workers))) == ((0, 0), False))
            with cluster.client() as client:
                wait_until(lambda: all(job.state not in ("queued", "running") for job in client.jobs()))
            if fault == "asleep":
                (tmp_path / "gate").touch()
                program.send_signal(signal.SIGCONT)
                assert program.communicate(timeout=WAIT_S) == (f"{LEAVES}\n", None)
        finally:
            program.kill()
