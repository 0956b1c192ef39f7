"""Jobs over several hosts, with the real programs, on hosts without ssh, DNS or a common directory."""

from __future__ import annotations

import os
import re
import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from chaos.shell import run
from chaos.waiting import wait_until
from depalma import Client
from tests.support.separate_hosts import SeparateHosts, separate_hosts

#: Rank 0 saves each step. All ranks stand still before a step until the test allows it.
TRAIN = """
import os, pathlib, subprocess, sys, time
import torch, torch.distributed as dist

dist.init_process_group("gloo")
saved = pathlib.Path(os.environ["DEPALMA_CHECKPOINT"], "state")
step, total = map(int, saved.read_text().split()) if saved.exists() else (0, 0)
print(f"rank {dist.get_rank()} of {dist.get_world_size()} begins after step {step}")
for step in range(step + 1, 4):
    allowed = torch.zeros(1)
    while not allowed:
        time.sleep(0.05)
        allowed += os.path.exists(f"{sys.argv[1]}/step-{step}")
        dist.all_reduce(allowed)
    part = torch.tensor(dist.get_rank() + 1)
    dist.all_reduce(part)
    total += int(part)
    if dist.get_rank() == 0:
        saved.write_text(f"{step} {total}")
        subprocess.run(["depalmactl", "checkpoint"], check=True)
        print("saved", step)
print("total", total)
dist.destroy_process_group()
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeparateHosts]:
    with separate_hosts(tmp_path_factory.mktemp("lab"), hosts=3) as made:
        yield made


@pytest.fixture
def client(lab: SeparateHosts) -> Iterator[Client]:
    with lab.client(deadline_s=60.0) as made:
        yield made
    lab.heal()


def eventually(look: Callable[[], Any], until: Callable[[Any], object] = bool) -> Any:
    return wait_until(look, until, within_s=120, what="the job's next step", every_s=0.05)


def test_the_hosts_are_separate(lab: SeparateHosts) -> None:
    script = f"hostname; getent hosts h2; ls -d {lab.laptop} {lab.folder('h2')} {lab.shared}; true"
    assert lab.ctl("run", "--on-host", "h1", "--", "sh", "-c", script).stdout.split() == ["h1", str(lab.shared)]
    with pytest.raises(TimeoutError):
        socket.create_connection((lab.network.address("h1"), 22), timeout=0.1)


def test_torchrun_outlives_the_leader_and_resumes_after_the_loss_of_a_host(lab: SeparateHosts, client: Client) -> None:
    python = os.environ.get("DEPALMA_TEST_TORCH_PYTHON") or pytest.skip("DEPALMA_TEST_TORCH_PYTHON is not set")
    (lab.laptop / "train.py").write_text(TRAIN)
    options = ["--hosts", "2", "--input", "train.py", "--checkpoint", "state", "--survive", "0"]
    words = [str(Path(python).with_name("torchrun")), "train.py", str(lab.shared)]
    job = client.job(int(lab.ctl("submit", "-q", *options, "--", *words).stdout))

    def take_step(step: int) -> None:
        (lab.shared / f"step-{step}").touch()
        eventually(lambda: job.state != "queued" and job.logs(0), lambda text: f"saved {step}" in str(text))

    take_step(1)
    lab.kill_leader()
    take_step(2)
    first, second = job.tasks()
    assert (first.attempt, second.attempt) == (1, 1)
    assert "2 hosts at once" in lab.ctl("show", str(job.id)).stdout

    # The host of rank 0 ends its tasks with its lease, so rank 1 crashes before the leader knows why.
    lab.network.cut(first.host, lab.masters)
    eventually(job.tasks, lambda tasks: tasks[1].attempt == 2 or tasks[1].state == "failed")
    (lab.shared / "step-3").touch()
    assert job.wait(120).state == "succeeded"
    for rank in range(2):
        assert f"rank {rank} of 2 begins after step 2\n" in job.logs(rank, "stdout")
        assert job.logs(rank, "stdout").endswith("total 9\n")
    assert (job.checkpoint(lab.laptop / "last") / "state").read_text() == "3 9"
    lab.heal()
    lab.wait_ready()


def test_functions_reach_each_other_and_share_a_secret(lab: SeparateHosts, client: Client) -> None:
    def member(item: str) -> tuple[str, str, str, str, str]:
        from depalma.client.gang_secret import gang_secret

        rank, master = int(os.environ["RANK"]), (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))
        if rank == 0:
            with socket.create_server(master) as server:
                server.accept()[0].close()
        else:
            while socket.socket().connect_ex(master):
                time.sleep(0.01)
        address = os.environ["DEPALMA_GANG_ADDRESSES"].split(",")[rank]
        socket.create_server((address, int(os.environ["DEPALMA_GANG_PORTS"].split(",")[rank]))).close()
        return item, socket.gethostname(), address, gang_secret(), os.environ["NCCL_SOCKET_IFNAME"]

    job = client.map(member, "ab", hosts=2, pack=True, env={"NCCL_SOCKET_IFNAME": "ib0"})
    items, hosts, addresses, secrets, interfaces = zip(*job.results(120), strict=True)
    assert items == ("a", "a", "b", "b")
    assert len(set(hosts[:2])) == len(set(hosts[2:])) == 2
    assert addresses == tuple(map(lab.network.address, hosts))
    assert secrets[0] == secrets[1] != secrets[2] == secrets[3]
    assert set(interfaces) == {"ib0"}


def test_a_pair_that_cannot_meet_is_named_even_by_the_next_leader(lab: SeparateHosts, client: Client) -> None:
    lab.network.cut("h2", ["h3"])
    job = client.command(["touch", str(lab.shared / "started")], hosts=3)
    eventually(lambda: run(*lab.network.inside("h2", "ss", "-Htn", "state", "syn-sent")))
    lab.kill_leader()
    assert job.wait(120).state == "failed"
    problem = r"(h2 cannot reach h3|h3 cannot reach h2) at 10\.77\.0\.[56], TCP port \d+: no answer"
    assert re.search(problem, lab.ctl("why", str(job.id), code=None).stdout)
    assert not (lab.shared / "started").exists()


def test_another_address_is_taken_if_the_first_is_out_of_reach(lab: SeparateHosts, client: Client) -> None:
    def change_network(verb: str) -> None:
        for number, host in enumerate(lab.agents, 1):
            for address in ("172.17.0.1/16", f"10.78.0.{number}/24"):  # All hosts with Docker have the first one.
                run(*lab.network.inside(host, "ip", "addr", verb, address, "dev", "eth0"))
        run(*lab.network.inside("h1", "ip", "route", verb, "unreachable", lab.network.address("h2")))
        run(*lab.network.inside("h2", "ip", "route", verb, "unreachable", lab.network.address("h1")))

    change_network("add")
    try:
        told = lab.ctl("run", "--hosts", "3", "--", "printenv", "DEPALMA_GANG_ADDRESSES").stdout.strip()
    finally:
        change_network("del")
    assert set(told.split(",")) == {"10.78.0.1", "10.78.0.2", lab.network.address("h3")}


def test_each_index_of_an_array_is_a_gang_and_a_failure_ends_only_its_own(client: Client) -> None:
    script = 'case "$DEPALMA_TASK_INDEX $RANK" in "5 1") exit 3 ;; "5 0") sleep 600 ;; esac'
    job = client.command(["sh", "-c", script], array="4-5", hosts=2).wait(120)
    assert [task.state for task in job.tasks()] == ["succeeded", "succeeded", "cancelled", "failed"]
