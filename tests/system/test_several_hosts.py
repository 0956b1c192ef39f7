"""Jobs over several hosts, with the real programs, on hosts without ssh, DNS or a common directory."""

from __future__ import annotations

import asyncio
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from chaos.shell import run
from chaos.waiting import wait_until
from depalma import AsyncClient, Client, JobCancelled, JobFailed, Rejected, gang_secret
from tests.support.separate_hosts import SeparateHosts, separate_hosts

pytestmark = pytest.mark.timeout(300)

ROOT = Path(__file__).parents[2]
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
#: Ray's node gives up on an agent that does not report, as on a busy host.
LOSE_FIRST_RAY_AGENT = """
import os, sys
mark = os.path.dirname(__file__) + "/lost"
if "dashboard/agent.py" in " ".join(sys.orig_argv[:3]) and not os.path.exists(mark):
    os.mkdir(mark)
    os._exit(1)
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


def test_idle_hosts_stay_while_the_first_one_is_used(client: Client) -> None:
    job = client.command(["sleep", "600"], hosts=2, idle_s=6)
    clock = client.command(["sleep", "600"], hosts=2, idle_s=9)
    wait_until(lambda: job.tasks()[0].state == "running", within_s=60, what="the start of the first task")
    while clock.state in ("queued", "running"):
        client.run_in(job, ["sleep", "1"], task=0)
    assert "idle for 9 s" in clock.view().reason
    assert job.state == "running"
    client.cancel(job)
    job.wait(60)


def test_each_gang_of_an_array_has_the_idle_limit(client: Client) -> None:
    job = client.command(["sleep", "600"], hosts=2, array="0-1", idle_s=2)
    assert job.wait(60).view().tasks.cancelled == 4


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
        assert f"rank {rank} of 2 begins after step 2\n" in job.logs(rank)
        assert job.logs(rank).endswith("total 9\n")
    assert (job.checkpoint(lab.laptop / "last") / "state").read_text() == "3 9"
    lab.heal()
    lab.wait_ready()


def test_functions_reach_each_other_and_share_a_secret(lab: SeparateHosts, client: Client) -> None:
    def member(item: str) -> tuple[str, str, str, str, str]:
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
    with pytest.raises(Rejected, match="give the array too"):
        client.submit_like(job, hosts=3)
    with pytest.raises(Rejected, match="give the hosts too"):
        client.post(f"/v1/jobs/{job.id}/like", {"changes": {"count": 2}})


def test_run_shows_the_error_of_the_member_that_failed(lab: SeparateHosts) -> None:
    script = 'test "$RANK" = "$0" || exec sleep 600; echo "shard $((RANK + 6)) is missing" >&2; exit 4'
    for rank in range(2):
        told = lab.ctl("run", "--hosts", "2", "--", "sh", "-c", script, str(rank), code=4).stderr
        assert told.count(f"shard {rank + 6} is missing") == 1, told
    assert re.search(r"task \d+\.1 failed on h\d: exit code 4", told)


def test_results_raise_the_error_of_the_member_that_failed(lab: SeparateHosts, client: Client) -> None:
    def member(item: str) -> None:
        if item == "first" and os.environ["RANK"] == "0":
            time.sleep(600)
        while item == "first" and not os.path.exists(gate):
            time.sleep(0.05)
        raise KeyError(item)

    async def read_without_blocking() -> None:
        async with AsyncClient(lab.urls, token_file=lab.token_file) as other:
            await anext((await other.job(job.id)).results())

    gate = str(lab.shared / "may-fail")
    job = client.map(member, ["first", "second"], hosts=2)
    eventually(lambda: job.tasks("failed"))  # The failure of another gang is not the cause.
    Path(gate).touch()
    for read in (lambda: next(job.results(120)), lambda: asyncio.run(read_without_blocking())):
        with pytest.raises(JobFailed, match=rf"task {job.id}\.1 .*KeyError: 'first'") as raised:
            read()
        assert isinstance(raised.value.__cause__, KeyError)
    assert isinstance(next(job.results(120, return_errors=True)), JobCancelled)


def test_a_crash_that_an_eviction_has_caused_fails_nothing(lab: SeparateHosts, client: Client) -> None:
    script = f"""
    test "$DEPALMA_ATTEMPT" = 1 || exec cat state/by
    echo "rank $RANK" >state/by
    cd {lab.shared}
    await() {{ until test -e "$1"; do sleep 0.05; done; }}
    if test "$RANK" = 0; then trap 'touch evicted' TERM; await may-end; exit 1; fi
    await evicted; echo $$; exit 1
    """
    job = client.command(["sh", "-c", script], hosts=2, checkpoint="state", checkpoint_every_s=1, grace_s=300)
    eventually(lambda: job.tasks()[0].checkpoint)
    eventually(lambda: job.tasks()[1].checkpoint)
    client.post(f"/v1/jobs/{job.id}/requeue", {"tasks": [0]})
    crashed = eventually(lambda: job.logs(1)).strip()
    eventually(lambda: not Path("/proc", crashed).exists())
    lab.kill_leader()
    (lab.shared / "may-end").touch()
    assert job.wait(120).state == "succeeded"
    assert (job.logs(0), job.logs(1)) == ("rank 0\n", "rank 1\n")


def test_every_rank_of_a_resumed_job_finds_its_earlier_outputs(client: Client, tmp_path: Path) -> None:
    script = 'echo $DEPALMA_ATTEMPT >>rows; echo saved >state/a; test "$DEPALMA_ATTEMPT" != 1 || sleep 300'
    job = client.command(["sh", "-c", script], hosts=2, checkpoint="state", checkpoint_every_s=1, outputs=["rows"])
    eventually(lambda: job.tasks()[1].checkpoint)
    client.post(f"/v1/jobs/{job.id}/requeue", {"tasks": [0]})
    assert job.wait(120).state == "succeeded"
    assert (job.outputs(tmp_path / "second", index=1) / "rows").read_text() == "1\n2\n"


def test_dask_shuffles_across_a_change_of_the_leader_and_scales(lab: SeparateHosts, client: Client) -> None:
    def unfinished() -> list[str]:
        return sorted(job.name for job in client.jobs(name="dask-*", state="queued,running"))

    gate, project = lab.shared / "gate", lab.laptop / "project"
    project.mkdir()
    argv = [sys.executable, str(ROOT / "tests/system/scripts/dask_shuffle.py"), str(gate)]
    pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen(argv, cwd=project, env=lab.client_environ, **pipes) as program, ExitStack() as stack:
        stack.callback(program.kill)
        told = json.loads(program.stdout.readline())
        hosts, memory_limits = zip(*told["workers"].values(), strict=True)
        assert (len(set(hosts)), set(memory_limits)) == (2, {2**30})
        check_dask_is_closed_to_others(lab, told)

        program.stdin.write(b"\n")
        eventually(gate.with_suffix(".reached").exists)
        lab.kill_leader()
        gate.touch()

        evicted = client.job(int(json.loads(program.stdout.readline())))
        client.post(f"/v1/jobs/{evicted.id}/requeue", {})
        eventually(evicted.tasks, lambda tasks: tasks[0].attempt == 2)
        program.stdin.write(b"\n")

        assert json.loads(program.stdout.readline()) == "idle"
        eventually(unfinished, lambda names: names == ["dask-scheduler"])
        program.stdin.write(b"\n")
        assert json.loads(program.stdout.readline()) == 1024
        program.stdin.write(b"\n")
        assert program.wait(120) == 0
    eventually(unfinished, lambda names: not names)


def check_dask_is_closed_to_others(lab: SeparateHosts, told: dict[str, Any]) -> None:
    dashboard = urlsplit(told["dashboard"])
    with closing(HTTPConnection(dashboard.netloc, timeout=60)) as forwarded:
        forwarded.request("GET", "/health")
        assert forwarded.getresponse().read() == b"ok"
    stranger = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    stranger.check_hostname, stranger.verify_mode = False, ssl.CERT_NONE
    stranger.maximum_version = ssl.TLSVersion.TLSv1_2  # where the refusal is part of the handshake
    for server in map(urlsplit, [told["scheduler"], *told["workers"]]):
        with lab.network.visiting("m1"):
            plain = socket.create_connection((server.hostname, server.port), 60)
        with plain, pytest.raises((ssl.SSLError, ConnectionResetError)):
            stranger.wrap_socket(plain)


# No setting lengthens the 15 s in which Ray's helpers have to start, so its suite runs one test at a time.
def test_the_example_starts_ray_on_two_hosts_although_its_first_start_fails(lab: SeparateHosts) -> None:
    (lab.shared / "ray").mkdir()
    (lab.shared / "ray/sitecustomize.py").write_text(LOSE_FIRST_RAY_AGENT)
    for host in lab.agents:  # Whatever Ray may want of the world, it has no way there.
        assert not run(*lab.network.inside(host, "ip", "route", "show", "default"))
    options = [
        "--python",
        sys.executable,
        "--hosts",
        "2",
        "--env",
        f"RAY_DEFAULT_OBJECT_STORE_MAX_MEMORY_BYTES={10**8}",
        "--env",
        f"PYTHONPATH={lab.shared}/ray",
    ]
    done = lab.ctl("run", *options, str(ROOT / "examples/ray_cluster.py"), code=None)
    assert done.returncode == 0, done.stderr + lab.ctl("logs", "--stderr", "last.1").stdout
    assert len(set(re.findall(r"(h\d) has summed up 4999950000", done.stdout))) == 2
    assert "Ray has not started" in done.stderr


def test_the_output_of_one_rank_is_enough(lab: SeparateHosts, client: Client) -> None:
    script = f"""
    echo "$RANK" >log
    test "$RANK" = 0 || exit 0
    until test -e {lab.shared}/may-save; do sleep 0.05; done
    echo weights >model.pt
    """
    job = client.command(["sh", "-c", script], hosts=2, outputs=["model.pt", "log"])
    eventually(lambda: job.tasks()[1].finished_at)
    (lab.shared / "may-save").touch()
    assert job.wait(60).state == "succeeded"
    lab.ctl("result", str(job.id), "--output", "ranks")
    assert {path.read_text() for path in lab.laptop.glob("ranks/*/*")} == {"weights\n", "0\n", "1\n"}

    misspelt = client.submit_like(job, outputs=["model.pt", "modle.pt"]).wait(60)
    assert misspelt.state == "failed"
    assert "no rank has written modle.pt (" in misspelt.view().failure.cause
    lab.ctl("result", f"{misspelt.id}.0", "--output", "rescued")
    assert (lab.laptop / "rescued/model.pt").read_text() == "weights\n"
