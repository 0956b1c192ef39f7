"""The same programs talk to a server directly and through `forward`, and see the same, or are in the manual."""

from __future__ import annotations

import random
import socket
import struct
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import pytest

from chaos.waiting import wait_until
from depalma import Client
from tests.support.differences import Differences
from tests.support.running_ctl import running_ctl
from tests.support.separate_hosts import SeparateHosts, separate_hosts

SERVER = [sys.executable, "-c", (Path(__file__).parent / "originals/ssh/tcp_server.py").read_text()]
URL = r"http://127\.0\.0\.1:(\d+)/"
MIB = 1 << 20
PROGRAMS: dict[str, Callable[[Server], object]] = {}


class Server(NamedTuple):
    port: int
    wait: Callable[[], list[str]]  #: returns the words that it has printed, once it has ended
    stop: Callable[[], object]

    def connect(self, verb: str, size: int = 0) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self.port), timeout=120)
        connection.sendall(f"{verb} {size}\n".encode())
        return connection

    def note(self) -> str:
        """Returns how a connection has ended for the server."""

        def ask() -> str:
            with self.connect("notes") as connection:
                return connection.recv(100).decode()

        return wait_until(ask, within_s=120, what="the server's note")


def rest_of(connection: socket.socket) -> tuple[int, str, str]:
    """Returns the size and the digest of what comes, and how it ends."""
    data, end = bytearray(), "end"
    try:
        while piece := connection.recv(1 << 16):
            data += piece
    except ConnectionError as error:
        end = type(error).__name__
    return len(data), sha256(data).hexdigest(), end


def program(function):
    PROGRAMS[function.__name__] = function
    return function


@program
def server_closes_first(server):
    with server.connect("send", 8 * MIB) as connection:
        return rest_of(connection)


@program
def client_shuts_down_and_reads_the_answer(server):
    with server.connect("digest") as connection:
        connection.sendall(bytes(8 * MIB))
        connection.shutdown(socket.SHUT_WR)
        return rest_of(connection)


@program
def server_shuts_down_and_reads_on(server):
    with server.connect("shut", 10) as connection:
        seen = rest_of(connection)
        connection.sendall(bytes(MIB))
    return seen, server.note()


@program
def client_sends_and_closes(server):
    with server.connect("note") as connection:
        connection.sendall(bytes(8 * MIB))
    return server.note()


@program
def client_resets(server):
    with server.connect("note", 1) as connection:
        connection.recv(1)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    return server.note()


@program
def server_resets(server):
    with server.connect("reset") as connection:
        connection.sendall(b"!")
        return rest_of(connection)


@program
def server_refuses_an_upload(server):
    with server.connect("send", 100) as connection:
        with suppress(ConnectionError):
            while True:
                connection.sendall(bytes(MIB))
        return rest_of(connection)[:2]


@program
def server_answers_and_exits(server):
    with server.connect("last", 8 * MIB) as connection:
        return rest_of(connection)


@program
def client_reads_only_after_the_exit(server):
    with server.connect("fill", 64 * MIB) as connection:
        size = int(server.wait()[-1])
        return rest_of(connection) == (size, sha256(random.Random(0).randbytes(64 * MIB)[:size]).hexdigest(), "end")


@program
def server_exits_beside_an_idle_connection(server):
    with server.connect("note", 1) as idle:
        idle.recv(1)
        with server.connect("last", 10) as last:
            return rest_of(last), rest_of(idle)


@program
def server_crashes(server):
    with server.connect("crash", MIB) as connection:
        return rest_of(connection)


@program
def server_is_stopped(server):
    with server.connect("note", 1) as connection:
        connection.recv(1)
        server.stop()
        return rest_of(connection)


@program
def server_takes_one_connection_only(server):
    with server.connect("send", 10) as connection:
        return rest_of(connection)


@program
def server_stops_listening(server):
    with server.connect("note", 1) as only:
        only.recv(1)
        try:
            with server.connect("send", 10) as second:
                return rest_of(second)[2]
        except ConnectionError as error:
            return type(error).__name__


@program
def addresses_are_those_of_the_connection(server):
    with server.connect("peer") as connection:
        return int(connection.recv(100)) == connection.getsockname()[1]


@pytest.fixture(scope="module")
def lab(tmp_path_factory) -> Iterator[SeparateHosts]:
    with separate_hosts(tmp_path_factory.mktemp("lab"), hosts=1, masters=1) as made:
        yield made


@pytest.fixture(scope="module")
def client(lab) -> Iterator[Client]:
    with lab.client() as made:
        yield made


@pytest.fixture(scope="module")
def differences() -> Differences:
    return Differences("interactive.md", "Differences from a direct connection")


@contextmanager
def direct(*words: str) -> Iterator[Server]:
    with subprocess.Popen([*SERVER, "0", *words], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Server(int(process.stdout.readline()), lambda: process.stdout.read().split(), process.terminate)
        finally:
            process.kill()


def of_job(job, port: int | str) -> Server:
    return Server(int(port), lambda: job.wait(120).logs(0).split(), job.cancel)


def wait_for_port(job) -> None:
    wait_until(lambda: job.tasks("running") and job.logs(0), within_s=120, what="the server's port")


@contextmanager
def forwarded(client: Client, *words: str) -> Iterator[Server]:
    job = client.command([*SERVER, "{port}", *words], ports="web")
    try:
        wait_for_port(job)
        with client.forward(job, timeout_s=120) as forward:
            yield of_job(job, forward.address[1])
    finally:
        job.cancel()


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_program_sees_what_it_sees_over_a_direct_connection(name, client, differences):
    words = ["once"] * (name in ("server_takes_one_connection_only", "server_stops_listening"))
    with direct(*words) as theirs, forwarded(client, *words) as ours:
        differences.judge(name, PROGRAMS[name](ours), PROGRAMS[name](theirs))


def test_the_table_names_only_programs_that_exist(differences):
    differences.check_rows(PROGRAMS)


@pytest.mark.parametrize(("command", "code"), [("forward", 5), ("run", 0)])
def test_a_command_ends_only_after_the_last_answer(lab, client, command, code):
    if command == "forward":
        job = client.command([*SERVER, "{port}"], ports="web")
    words = [str(job.id)] if command == "forward" else ["--port", "web", "--", *SERVER, "{port}"]
    with running_ctl(command, *words, env=lab.client_environ, cwd=lab.laptop) as running:
        if command == "run":
            job = client.job(int(running.expect(r"job (\d+)")))
        server = of_job(job, running.expect(URL))
        with server.connect("note", 1) as idle:  # It is never closed, and holds nothing up.
            idle.recv(1)
            assert client_reads_only_after_the_exit(server)
            assert running.exit_code() == code


def test_a_reader_that_stands_still_holds_up_neither_the_job_nor_its_successor(client):
    first = client.command([*SERVER, "{port}"], ports="web", name="twice")
    with ExitStack() as stack:
        server = of_job(first, stack.enter_context(client.forward("twice", timeout_s=120)).address[1])
        stalled = stack.enter_context(server.connect("fill", 64 * MIB))
        size = int(server.wait()[-1])
        second = client.command([*SERVER, "{port}"], ports="web", name="twice")
        stack.callback(second.cancel)
        wait_for_port(second)
        assert rest_of(stack.enter_context(server.connect("send", 10)))[::2] == (10, "end")
        assert rest_of(stalled)[::2] == (size, "end")


def test_a_connection_to_a_server_outside_the_task_does_not_outlast_the_job(lab, client):
    with lab.network.visiting("h1"):
        listener = socket.create_server(("127.0.0.1", 0))
    job = client.command(["sleep", "600"])
    with listener, client.forward(job, listener.getsockname()[1], timeout_s=120) as forward:
        with of_job(job, forward.address[1]).connect("note") as connection, listener.accept()[0]:
            job.cancel()
            assert rest_of(connection)[2] == "ConnectionResetError"
        assert "has ended" in str(wait_until(lambda: forward.error, within_s=120, what="the end of the forward"))
