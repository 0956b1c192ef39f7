"""Servers in tasks are reached from a laptop that has no route to their hosts."""

from __future__ import annotations

import asyncio
import json
import random
import signal
import socket
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from depalma import AsyncClient, Client, DepalmaError, LocalCluster, Rejected
from tests.support import port_server
from tests.support.running_ctl import running_ctl
from tests.support.separate_hosts import SeparateHosts, separate_hosts
from tests.system.calm import CALM, START_S

SERVER = [sys.executable, "-c", Path(port_server.__file__).read_text()]
URL = r"http://127\.0\.0\.1:(\d+)/"
MIB = 1 << 20


@pytest.fixture(scope="module")
def lab(tmp_path_factory) -> Iterator[SeparateHosts]:
    with separate_hosts(tmp_path_factory.mktemp("lab")) as made:
        yield made


@pytest.fixture
def client(lab) -> Iterator[Client]:
    with lab.client() as made:
        yield made
        for job in made.jobs():
            made.job(job.id).cancel()


def beside(lab: SeparateHosts, *arguments: str, **variables: str):
    return running_ctl(*arguments, env=lab.client_environ | variables, cwd=lab.laptop)


def connect(port: int | str, request: str) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", int(port)), timeout=60)
    connection.sendall(f"{request}\n".encode())
    return connection


def read_all(connection: socket.socket) -> bytes:
    return b"".join(iter(lambda: connection.recv(MIB), b""))


def ask(port: int | str, request: str) -> str:
    with connect(port, request) as connection:
        return read_all(connection).decode()


def test_each_task_gets_ports_of_its_own_in_its_command_and_its_variables(client):
    line = "port=kept; echo {port} {port:my-api} $DEPALMA_PORT_WEB $DEPALMA_PORT_MY_API ${port} {}"
    job = client.command(["sh", "-c", line], arguments=["{port}"] * 3, ports=["web", "my-api"], on_host="h1").wait(60)
    rows = [job.logs(index).split() for index in range(3)]
    assert all(row[:2] == row[2:4] and row[4:] == ["kept", "{port}"] for row in rows)
    of_functions = client.map("os:getenv", ["DEPALMA_PORT_WEB"] * 2, ports="web", on_host="h1").results(60)
    assert len({*map(int, of_functions), *(int(port) for row in rows for port in row[:2])}) == 8
    with pytest.raises(Rejected, match=r"ports: '8888' given.*the host chooses the number"):
        client.command(["true"], ports="8888")


def test_many_connections_lose_no_byte_with_the_leader_and_a_stalled_one_holds_up_only_its_sender(
    lab, client, wait_until
):
    data = random.Random(1).randbytes(8 * MIB)
    with client.forward(client.command([*SERVER, "{port}"], ports="web"), timeout_s=60) as forward:
        port = forward.address[1]
        with ExitStack() as stack:
            pool = stack.enter_context(ThreadPoolExecutor(1))
            stack.enter_context(connect(port, "flood"))
            copy, *others = (stack.enter_context(connect(port, "echo")) for _ in range(200))
            sent = pool.submit(lambda: (copy.sendall(data), copy.shutdown(socket.SHUT_WR)))
            first = copy.recv(1)
            lab.kill_leader()
            assert first + read_all(copy) == data
            sent.result()
            for number, connection in enumerate(others):
                connection.sendall(bytes([number]))
            assert b"".join(connection.recv(1) for connection in others) == bytes(range(199))
            assert int(ask(port, "flooded")) < 64 * MIB  # Nearly all of that is the kernel's, for four sockets.
        wait_until(lambda: ask(port, "connections"), lambda count: count == "1")
        with pytest.raises(ConnectionResetError):
            ask(port, "reset")
    with pytest.raises(ConnectionRefusedError):
        ask(port, "who")


def test_a_url_outlasts_a_move_and_the_job_with_its_name(lab, client):
    job = client.command([*SERVER, "{port}"], ports="web", name="board")
    client.command([*SERVER, "{port}"], ports="web", name="board", user="somebody-else")
    assert f"web (depalmactl forward {job.id} web)" in lab.ctl("show", str(job.id)).stdout
    with beside(lab, "forward", "board", "8123:web") as forward:
        assert forward.expect(URL) == "8123"
        task, host = ask(8123, "who").split()
        assert task == f"{job.id}.0"

        (other,) = set(lab.agents) - {host}
        client.drain_host(host, deadline_s=0)
        forward.expect(f"now leads to task {task} on {other}")
        assert ask(8123, "who") == f"{task} {other}"
        client.undrain_host(host)

        job.cancel()
        forward.expect("waiting for a job with that name")
        with connect(8123, "who") as early:
            successor = client.command([*SERVER, "{port}", "::1"], ports="web", name="board")
            assert read_all(early).startswith(b"%d.0" % successor.id)
        forward.process.send_signal(signal.SIGINT)
        assert forward.exit_code() == 130
    assert successor.view().finished_at is None


def test_the_next_agent_knows_the_ports_of_a_command_that_it_takes_over(wait_until):
    with LocalCluster(masters=1, agents=1, settings=CALM, start_s=START_S) as cluster, cluster.client() as client:
        job = client.command([*SERVER, "{port}"], ports="web", survive_s=100)
        with client.forward(job, timeout_s=60) as forward:
            task, host = ask(forward.address[1], "who").split()
            wait_until(lambda: job.tasks("running"))  # Only then does the monitor keep it.
            cluster.kill(host)
            cluster.restart(host)
            assert ask(forward.address[1], "who") == f"{task} {host}"
        assert client.get(f"/v1/tasks/{task}")["attempt"] == 1
        job.cancel()
        job.wait(60)


def test_run_forwards_its_ports_until_ctrl_c(lab, client):
    with beside(lab, "run", "--port", "web", "--", *SERVER, "{port}") as run:
        job = int(run.expect(r"job (\d+)"))
        assert ask(run.expect(f"port web: {URL}"), "who").startswith(f"{job}.0")
        run.process.send_signal(signal.SIGINT)
        assert run.exit_code() == 130
    assert client.job(job).state == "cancelled"


def test_run_forwards_also_while_its_command_has_the_terminal(lab, client):
    with beside(lab, "run", "--tty", "--port", "web", "--", *SERVER, "{port}") as run:
        assert ask(run.expect(f"port web: {URL}"), "who").startswith(run.expect(r"job (\d+)"))


def test_a_silent_port_and_an_ended_job_get_one_message_each(lab, client, wait_until):
    job = client.command(["sleep", "600"], ports="web")
    with pytest.raises(Rejected, match="has no port 'wbe'; it has: web"):
        client.forward(job, "wbe")
    ended = f"error: job {job.id} has ended (cancelled), so its ports are closed\n"
    with beside(lab, "forward", str(job.id)) as forward:
        forward.expect(rf"nothing listens on port web \(localhost:\d+\) of task {job.id}\.0; waiting for its server")

        def reason() -> str:
            with pytest.raises(TimeoutError) as raised:
                client.forward(job, timeout_s=1)
            return str(raised.value)

        wait_until(reason, lambda text: "nothing listens" in text)
        job.cancel()
        assert forward.exit_code() == 5
        assert forward.output.count("nothing listens") == 1
        assert forward.output.endswith(ended)
    assert lab.ctl("forward", str(job.id), code=5).stderr == ended


def test_asyncio_reaches_one_task_of_many_and_a_port_by_its_number(lab, client, wait_until):
    job = client.command(["sh", "-c", 'exec "$@" 700$DEPALMA_TASK_INDEX', "-", *SERVER], array=2)
    wait_until(lambda: job.view().tasks.running == 2)

    async def main() -> None:
        async with AsyncClient(lab.urls, token_file=lab.token_file) as awaiting:
            with pytest.raises(Rejected, match="has no ports; submit it with --port"):
                await awaiting.forward(job)
            with pytest.raises(Rejected, match="name one of"):
                await awaiting.forward(job, 7001)
            async with await awaiting.forward(job, 7001, task=1, local_port=8124):
                assert ask(8124, "who").startswith(f"{job.id}.1")
                with pytest.raises(DepalmaError, match="8124: Address already in use"):
                    await awaiting.forward(job, 7000, task=0, local_port=8124)
            await awaiting.forward(job, 7000, task=0, local_port=8124)

    asyncio.run(main())
    with pytest.raises(ConnectionRefusedError):  # It was closed with its client.
        ask(8124, "who")


def test_only_those_who_may_enter_connect_and_a_revoked_token_is_cut(lab, client, wait_until):
    token_of = {}
    for name in ("ann", "bob"):
        file = lab.laptop / name
        file.touch(0o600)
        file.write_text(client.add_user(name).token)
        token_of[name] = {"DEPALMA_TOKEN_FILE": str(file)}
    submitted = lab.ctl("-o", "json", "submit", "--port", "web", "--", *SERVER, "{port}", env=token_of["ann"])
    job = str(json.loads(submitted.stdout)["id"])
    (refusal,) = lab.ctl("forward", job, env=token_of["bob"], code=5).stderr.splitlines()
    assert f"job {job} is not yours" in refusal
    with (
        beside(lab, "forward", job, **token_of["ann"]) as forward,
        connect(forward.expect(URL), "echo\n") as connection,
    ):
        assert connection.recv(1) == b"\n"
        noted = "ann", "task.forward", f"{job}.0"
        wait_until(lambda: noted in [(line.person, line.action, line.target) for line in client.audit()])
        client.revoke_tokens("ann")
        with pytest.raises(ConnectionResetError):
            connection.recv(1)
        assert forward.exit_code() == 5
        forward.expect("error: the token is not valid")


def test_a_guest_reaches_the_declared_ports_and_nothing_else_until_that_is_taken_back(lab, client, wait_until):
    token_of = {}
    for name in ("cat", "dan", "eve"):
        file = lab.laptop / name
        file.touch(0o600)
        file.write_text(client.add_user(name).token)
        token_of[name] = {"DEPALMA_TOKEN_FILE": str(file)}
    cat, dan, eve = token_of.values()
    assert "--port" in lab.ctl("submit", "--share", "dan", "true", env=cat, code=None).stderr
    job = lab.ctl("submit", "--port", "web", "--share", "dan", "--", *SERVER, "{port}", env=cat).stdout.strip()
    assert "no user 'dann'" in lab.ctl("set", job, "--share", "dann", env=cat, code=None).stderr
    assert f"set {job} --share eve" in lab.ctl("forward", job, env=eve, code=5).stderr
    with beside(lab, "forward", job, **dan) as forward, connect(forward.expect(URL), "echo\n") as connection:
        assert connection.recv(1) == b"\n"
        lab.ctl("exec", job, "--", "true", env=dan, code=125)
        number = lab.ctl("exec", job, "--", "printenv", "DEPALMA_PORT_WEB", env=cat).stdout.strip()
        with beside(lab, "forward", job, number, **dan) as by_number:
            by_number.expect("shares only these ports: web")
        lab.ctl("set", job, "--share", "", env=cat)
        with pytest.raises(ConnectionResetError):
            connection.recv(1)
        assert forward.exit_code() == 5
    lab.ctl("set", job, "--share", "all", env=cat)
    assert "Shared with" in lab.ctl("show", job, env=cat).stdout
    with beside(lab, "forward", job, **eve) as forward:
        forward.expect(URL)
    noted = ['{"share":["dan"]}', '{"changes":{"share":[]}}', '{"changes":{"share":["all"]}}']
    wait_until(lambda: [line.detail for line in client.audit(person="cat") if "share" in line.detail] == noted)
