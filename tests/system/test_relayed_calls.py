"""Calls with `durable=False` from a client that cannot reach the hosts: a real firewall drops its packets."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from chaos.waiting import wait_until
from depalma import Client
from depalma.client.direct.relay import Relay
from depalma.model.protocols.streams import STREAMS_PER_HOST
from tests.nginx import running_nginx
from tests.support.separate_hosts import SeparateHosts, separate_hosts

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]

MIB = 2**20


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeparateHosts]:
    with separate_hosts(tmp_path_factory.mktemp("lab")) as made:
        yield made


@pytest.fixture
def client(lab: SeparateHosts) -> Iterator[Client]:
    with lab.client(deadline_s=60.0) as made:
        yield made
    assert "depalma-relay" not in [thread.name for thread in threading.enumerate()]


def eventually(look: Callable[[], Any], what: str, within_s: float = 60) -> Any:
    return wait_until(look, within_s=within_s, what=what, every_s=0.05)


def user(lab: SeparateHosts, admin: Client, name: str) -> Client:
    return Client(lab.urls, token=admin.add_user(name).token)


def admitted(client: Client) -> tuple[str, str]:
    """Runs a call, and returns the name of the client's program and a host that has admitted it."""
    with client.executor(durable=False) as executor:
        host = executor.submit(lambda: os.uname().nodename).result(60)
    (program,) = client._core.programs.values()
    return program.name, host


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=lambda fault: fault.name)
def test_a_tree_of_large_values_runs_each_call_once_while_the_leader_fails(
    lab: SeparateHosts, client: Client, tmp_path: Path, fault: int
) -> None:
    notes = lab.shared / tmp_path.name
    notes.mkdir()

    def join(name: str, *parts: bytes) -> bytes:
        with open(notes / name, "a") as file:
            file.write("ran")
        while name.startswith("2.") and not (notes / "go").exists():
            time.sleep(0.02)
        return b"".join(parts)

    leaves = [os.urandom(2 * MIB) for _ in range(8)]
    with client.executor(durable=False) as executor:
        level = first = [executor.submit(join, f"8.{number}", leaf) for number, leaf in enumerate(leaves)]
        while count := len(level) // 2:
            level = [executor.submit(join, f"{count}.{n}", *level[2 * n : 2 * n + 2]) for n in range(count)]
        eventually(lambda: len(list(notes.glob("2.*"))) == 2, "the calls in the middle of the tree")
        leader = lab.leader()
        os.kill(lab.pid(leader), fault)
        try:
            (notes / "go").touch()
            assert first[0].result(120) == leaves[0]
            assert level[0].result(120) == b"".join(leaves)
        finally:
            lab.kill(leader)
            lab.start(leader)
            lab.wait_ready()
    assert [path.read_text() for path in notes.glob("*.*")] == 15 * ["ran"]


def test_the_value_of_a_frozen_host_is_computed_again(lab: SeparateHosts, client: Client) -> None:
    with client.executor(durable=False) as executor:
        value = executor.submit(lambda: (os.uname().nodename, bytes(MIB)))
        host = executor.submit(lambda pair: pair[0], value).result(60)
        lab.signal(signal.SIGSTOP, host)
        try:
            assert value.result(120)[0] != host
        finally:
            lab.signal(signal.SIGCONT, host)
    lab.wait_ready()


def test_calls_go_through_a_proxy_although_the_hosts_could_be_reached(lab: SeparateHosts, tmp_path: Path) -> None:
    lab.network.heal()
    try:
        with (
            running_nginx(lab.urls, tmp_path) as nginx,
            Client([nginx.documented], token_file=lab.token_file, ca=nginx.ca) as client,
            client.executor(durable=False) as executor,
        ):
            value = executor.submit(bytes, 3 * MIB)
            assert executor.submit(len, value).result(60) == 3 * MIB
            assert "depalma-relay" in [thread.name for thread in threading.enumerate()]
            lab.kill_leader()
            assert value.result(120) == bytes(3 * MIB)
            del value  # It would keep the connection beyond the client's end.
    finally:
        lab.heal()


def test_a_value_is_read_after_its_job_has_ended_and_the_log_does_not_notice(client: Client) -> None:
    with client.executor(durable=False) as executor:
        future = executor.submit(bytes, 3 * MIB)
    eventually(lambda: all(job.state == "succeeded" for job in client.jobs(limit=1)), "the end of the job")
    assert future.result(60) == bytes(3 * MIB)
    assert not [event for event in client.get("/v1/events")["events"] if event["kind"] == "task.visited"]


def test_only_its_own_user_reaches_a_host_by_a_program_and_only_until_the_token_is_revoked(
    lab: SeparateHosts, client: Client
) -> None:
    with user(lab, client, "ada") as ada, user(lab, client, "bob") as bob:
        program, host = admitted(ada)
        for caller, name in (bob, program), (client, program), (ada, "another"):
            with closing(Relay(caller._core.connections, name)) as relay, pytest.raises(ConnectionError, match=host):
                relay.connect(host, 60)
        with closing(Relay(ada._core.connections, program)) as relay, relay.connect(host, 60) as connection:
            client.revoke_tokens("ada")
            connection.settimeout(30)
            assert connection.recv(1) == b""


def test_a_program_has_many_connections_in_one_stream(client: Client) -> None:
    program, host = admitted(client)
    with closing(Relay(client._core.connections, program)) as relay:
        connections = [relay.connect(host, 60, for_values=True) for _ in range(STREAMS_PER_HOST + 1)]
    for connection in connections:
        with connection:
            assert connection.recv(1) == b""
    with pytest.raises(ConnectionError, match="closed"):
        relay.connect(host, 60)


def test_the_call_of_a_killed_client_ends_long_before_its_admission(lab: SeparateHosts) -> None:
    note = lab.shared / "worker"
    program = f"""if True:
        import depalma, os, pathlib, time
        def stay():
            pathlib.Path({str(note)!r}).write_text(str(os.getpid()))
            time.sleep(600)
        depalma.Client().executor(durable=False).submit(stay).result()
    """
    with subprocess.Popen([sys.executable, "-c", program], env=lab.client_environ, cwd=lab.laptop) as process:
        try:
            worker = eventually(lambda: note.exists() and note.read_text(), "the call")
        finally:
            process.kill()
    eventually(lambda: not Path("/proc", worker).exists(), "the end of the worker", within_s=30)
