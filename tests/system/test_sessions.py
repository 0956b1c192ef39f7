"""Shells to return to: in tmux, on a laptop that reaches the masters but not the host."""

from __future__ import annotations

import asyncio
import re
import shlex
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

import aiohttp
import psutil
import pytest

from chaos.network import HUB
from depalma import AsyncClient, Client, DepalmaError, Rejected
from depalma.client.sessions.exec_session import Source, converse
from depalma.common.streams.stream import HEARTBEAT_S
from depalma.model.api.views import ExecGranted
from depalma.model.protocols.exec_sessions import End
from depalma.model.protocols.streams import STREAMS_PER_HOST
from tests.support.separate_hosts import SeparateHosts, separate_hosts

WaitUntil = Callable[..., Any]
CTL = (sys.executable, "-m", "depalma.ctl")
CUT_S, TICK_S = 30.0, 0.25


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeparateHosts]:
    with separate_hosts(tmp_path_factory.mktemp("lab"), hosts=1) as made:
        yield made


@pytest.fixture
def client(lab: SeparateHosts) -> Iterator[Client]:
    with lab.client(deadline_s=60.0) as made:
        yield made
    lab.heal()


class Tmux:
    """A tmux server of its own, with a session for each call of `depalmactl`."""

    def __init__(self, lab: SeparateHosts, wait_until: WaitUntil) -> None:
        self._lab = lab
        self._wait_until = wait_until

    def __call__(self, *words: str) -> str:
        command = ["tmux", "-f", "/dev/null", "-S", "tmux.socket", *words]
        return subprocess.check_output(command, env=self._lab.client_environ, cwd=self._lab.laptop, text=True)

    def open(self, name: str, arguments: str) -> None:
        line = f"{shlex.join(CTL)} {arguments}; echo code $?; read end"
        self("new-session", "-d", "-x", "120", "-y", "30", "-s", name, "sh", "-c", line)

    def type(self, name: str, keys: str) -> None:
        self("send-keys", "-t", f"{name}:", "-l", keys)

    def until(self, name: str, pattern: str) -> re.Match[str]:
        """Waits for the pattern in the screen and its history."""
        search = re.compile(pattern).search
        return search(self._wait_until(lambda: self("capture-pane", "-pJ", "-S", "-", "-t", f"{name}:"), search))

    def run_shell(self, name: str) -> int:
        self.open(name, "run -- bash --norc")
        return int(self.until(name, r"task (\d+)\.0 on host h1.*\nbash")[1])


@pytest.fixture(scope="module")
def tmux(lab: SeparateHosts, wait_until: WaitUntil) -> Iterator[Tmux]:
    made = Tmux(lab, wait_until)
    made("new-session", "-d", "cat")
    yield made
    made("kill-server")


def read_until(terminal: socket.socket, wanted: bytes) -> bytes:
    terminal.settimeout(60)
    seen = b""
    while wanted not in seen:
        piece = terminal.recv(65536)
        assert piece, seen
        seen += piece
    return seen


def test_a_shell_outlasts_a_silent_cut_and_its_leader(
    lab: SeparateHosts, client: Client, tmux: Tmux, wait_until: WaitUntil
) -> None:
    tmux.run_shell("work")
    count = f'cd {lab.shared}; until [ -e stop ]; do echo "<$((++n))>"; echo >>ticks; sleep {TICK_S}; done'
    tmux.type("work", f"stty -echo; {count}; echo last $n\r")
    tmux.until("work", "<3>")
    lab.network.deafen(HUB, lab.masters)
    lab.network.silence(HUB, lab.masters)
    ticks = lab.shared / "ticks"
    heal_at = ticks.stat().st_size + CUT_S / TICK_S
    tmux.type("work", "typed+=a\r")
    tmux.until("work", "reconnecting")
    tmux.type("work", "typed+=b\r")
    lab.network.cut("h1", lab.masters)  # for longer than the host's lease
    wait_until(lambda: ticks.stat().st_size > heal_at, timeout_s=10 * CUT_S)
    lab.heal()
    tmux.until("work", "connected again")
    tmux.type("work", "typed+=c\r")
    lab.kill_leader()
    (lab.shared / "stop").touch()
    tmux.type("work", "echo typed $typed.; exit 7\r")
    screen = tmux.until("work", r"(?s)last (\d+).*typed abc\..*code 7")
    assert re.findall(r"<(\d+)>", screen.string) == [str(number + 1) for number in range(int(screen[1]))]


def test_a_shell_outlasts_a_reset_that_ends_a_command(
    lab: SeparateHosts, client: Client, tmux: Tmux, wait_until: WaitUntil
) -> None:
    job = tmux.run_shell("reset")
    tmux.open("command", f"exec {job} sh -c 'echo pid $$.; exec cat'")
    command = psutil.Process(int(tmux.until("command", r"pid (\d+)\.")[1]))
    rules = "table inet offline { chain input { type filter hook input priority 0; reject with tcp reset; }; }"
    subprocess.run(lab.network.inside(HUB, "nft", rules), check=True)
    try:
        wait_until(lambda: not command.is_running())
        # A command is given up after a reset. The shell's connection was reset within a heartbeat of that one.
        later_s = time.monotonic() + 2 * HEARTBEAT_S
        wait_until(lambda: time.monotonic() > later_s)
    finally:
        subprocess.run(lab.network.inside(HUB, "nft", "delete table inet offline"), check=True)
    tmux.type("reset", "exit 7\r")
    assert tmux.until("reset", r"code (\d+)")[1] == "7"
    tmux.until("command", "what ran there is ended with it\ncode 125")


async def test_both_ends_give_up_after_their_patience(
    lab: SeparateHosts, client: Client, wait_until: WaitUntil
) -> None:
    job = client.command(["sleep", "600"])
    wait_until(lambda: job.state == "running")
    granted = client.post(f"/v1/jobs/{job.id}/exec", {"argv": ["sh", "-c", "echo $$; exec sleep 600"]})
    started = []

    async def no_input() -> Source:
        yield End()

    async def cut_one_direction(_: int, pid: bytes) -> None:
        started.append(psutil.Process(int(pid)))
        lab.network.deafen(HUB, lab.masters)

    exited = await converse(
        client._core.connections, ExecGranted(**granted), no_input(), cut_one_direction, patience_s=1
    )
    assert "host h1 cannot be reached" in exited.error
    wait_until(lambda: not started[0].is_running())
    lab.heal()
    client.cancel(job)


def test_attach_takes_a_name_and_the_main_process_is_the_command(client: Client, tmux: Tmux) -> None:
    script = "trap 'kill -0 $! && exit 5' USR1; sleep 600 & echo ready; wait"
    job = client.command(["sh", "-c", script], terminal=True, name="dev")
    tmux.open("named", "attach dev")
    tmux.until("named", "ready")
    with client.attach("dev") as terminal:
        read_until(terminal, b"ready")
    client.post(f"/v1/jobs/{job.id}/signal", {"signal": "main:USR1"})
    assert job.wait(60).view().exit_code == 5


def test_closing_the_terminal_of_a_plain_run_ends_it(client: Client, tmux: Tmux) -> None:
    job = tmux.run_shell("closed")
    tmux("kill-session", "-t", "closed")
    assert client.job(job).wait(60).view().exit_code == 128 + signal.SIGHUP


def test_only_what_is_idle_ends_and_after_a_warning(lab: SeparateHosts, client: Client, wait_until: WaitUntil) -> None:
    # About a fifth of a CPU, by the clock, however busy the machine is.
    work = "import time\nt = time.time()\nwhile 1:\n if time.process_time() > (time.time() - t) / 5: time.sleep(0.05)"
    working = client.command([sys.executable, "-S", "-c", work], idle_s=8)
    used = client.command(["cat"], terminal=True, idle_s=8)
    wait_until(lambda: used.state == working.state == "running")
    with client.attach(used) as keys:
        idle = client.job(int(lab.ctl("run", "--detach", "--idle", "8s", "sh", "-c", "echo begun; cat").stdout))
        wait_until(lambda: idle.state == "running")
        with client.attach(idle) as screen:
            wait_until(lambda: keys.sendall(b"\r") or idle.state != "running")
            read_until(screen, b"is idle, and ends in 4 s")
    assert (idle.state, used.state, working.state) == ("cancelled", "running", "running")
    client.cancel(used)
    client.cancel(working)
    assert "idle for 8 s" in idle.view().reason
    assert "is idle, and ends in 4 s" in lab.ctl("logs", "--stderr", str(idle.id)).stdout


async def test_one_user_cannot_take_all_streams(lab: SeparateHosts, client: Client, wait_until: WaitUntil) -> None:
    greedy, other = (client.command(["sleep", "600"], user=name) for name in ("ann", "bob"))
    wait_until(lambda: greedy.state == other.state == "running")
    begun = lab.shared / "sessions"
    begun.touch()
    stay = ["sh", "-c", f"echo >> {begun}; exec sleep 600"]
    async with AsyncClient(lab.urls, token_file=lab.token_file) as many:
        sessions = []
        for count in range(1, STREAMS_PER_HOST + 1):
            sessions.append(asyncio.create_task(many.run_in(greedy.id, stay)))
            await asyncio.to_thread(wait_until, lambda count=count: begun.stat().st_size == count)
        with pytest.raises(DepalmaError, match="sessions and tunnels already"):
            await many.run_in(greedy.id, ["true"])
        assert (await many.run_in(other.id, ["echo", "in"])).stdout == b"in\n"
        client.cancel(greedy)
        client.cancel(other)
        await asyncio.gather(*sessions, return_exceptions=True)


async def test_programs_attach_too(lab: SeparateHosts, client: Client, wait_until: WaitUntil) -> None:
    script = f"seq 100000; touch {lab.shared}/printed; read a; read b; echo got $a $b"
    job = client.command(["sh", "-c", script], terminal=True)
    wait_until(lambda: job.state == "running" and (lab.shared / "printed").exists())
    with client.attach(job) as terminal:
        terminal.sendall(b"one\r")
    async with AsyncClient(lab.urls, token_file=lab.token_file) as aio, aio.attach(job) as (reader, writer):
        writer.write(b"two\r")
        seen = await asyncio.wait_for(reader.read(), 60)
    *numbers, _, _, last = seen.splitlines()
    assert last == b"got one two"
    assert list(map(int, numbers)) == list(range(int(numbers[0]), 100_001))
    assert 250_000 < len(seen) < 270_000
    assert job.wait(60).state == "succeeded"
    assert lab.ctl("logs", str(job.id)).stdout.startswith("1\n2\n3\n")
    with pytest.raises(Rejected, match="has no terminal"):
        client.attach(client.command(["true"]))


async def test_only_its_user_connects_and_only_while_the_token_holds(
    lab: SeparateHosts, client: Client, wait_until: WaitUntil
) -> None:
    ada, bob = client.add_user("ada").token, client.add_user("bob").token
    with Client(lab.urls, token=ada) as hers, Client(lab.urls, token=bob) as his:
        job, other = hers.command(["cat"], terminal=True), his.command(["sleep", "600"])
        wait_until(lambda: job.state == other.state == "running")
        with pytest.raises(Rejected) as refusal:
            his.attach(job.id)
        assert refusal.value.code == "not_authorised"

        url = hers.endpoints.leader + hers.post(f"/v1/jobs/{job.id}/exec", {"argv": ["cat"]})["stream"]
        async with aiohttp.ClientSession() as http, http.ws_connect(url, headers={"Authorization": f"Bearer {ada}"}):
            for status, tried in {403: url, 404: url.replace(f"/{job.id}/", f"/{other.id}/")}.items():
                with pytest.raises(aiohttp.WSServerHandshakeError, match=f"^{status}"):
                    await http.ws_connect(tried, headers={"Authorization": f"Bearer {bob}"})

        def work_until_revoked() -> None:
            with hers.attach(job) as terminal:
                terminal.sendall(b"hello")
                read_until(terminal, b"hello")
                client.revoke_tokens("ada")
                assert terminal.recv(1) == b""

        with pytest.raises(DepalmaError, match="the token is not valid any more"):
            work_until_revoked()
    assert ("task.attach", f"{job.id}.0") in {(entry.action, entry.target) for entry in client.audit(person="ada")}
    client.cancel(job.id)
    client.cancel(other.id)


def test_a_reader_that_stands_still_makes_no_buffer_grow(
    lab: SeparateHosts, client: Client, wait_until: WaitUntil
) -> None:
    """What the writer has got rid of is all that agent, master and client can hold together."""
    job = client.command(["sleep", "600"])
    wait_until(lambda: job.state == "running")
    words = [*CTL, "exec", str(job.id), "sh", "-c", "echo $$; exec cat /dev/zero"]
    with subprocess.Popen(words, env=lab.client_environ, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as reader:
        writer = psutil.Process(int(reader.stdout.readline()))
        assert client.run_in(job, ["sleep", "2"]).exit_code == 0
        written_bytes = writer.io_counters().write_chars
        assert reader.stdout.read(8 << 20) == bytes(8 << 20)
        reader.send_signal(signal.SIGTERM)
    assert written_bytes < 3 << 20
    wait_until(lambda: not writer.is_running())
    client.cancel(job)


def test_a_detached_shell_outlasts_terminals_and_its_agent(
    lab: SeparateHosts, client: Client, tmux: Tmux, wait_until: WaitUntil
) -> None:
    """It comes last, as it leaves the cluster without its host."""
    job = tmux.run_shell("first")
    tmux.type("first", "kept=$((6 * 7)); printf '\\e[6n'; read -sdR; stty size\r")
    tmux.until("first", "30 120")
    tmux.type("first", "~d")
    tmux.until("first", f"depalmactl attach {job}\ncode 0")

    assert f"depalmactl attach {job}" in lab.ctl("show", str(job)).stdout
    tmux.open("second", f"attach {job}")
    tmux.until("second", "30 120")
    tmux("resize-window", "-t", "second:", "-x", "100", "-y", "20")
    # It would not run if the question in the scrollback had been answered again.
    tmux.type("second", "until stty size | grep '^20'; do sleep 0.05; done\r")
    tmux.until("second", "20 100")
    tmux.open("third", f"attach {job}")
    tmux.until("second", "attached from elsewhere.*\ncode 0")
    tmux.until("third", "20 100")
    tmux("kill-session", "-t", "third")
    wait_until(lambda: not any("viewer.py" in each.command for each in client.ps(job).processes))

    lab.kill("h1")
    wait_until(lambda: client.host("h1").state != "up")
    lab.start("h1")
    wait_until(lambda: client.host("h1").state == "up")
    tmux.open("fourth", f"attach {job}")
    tmux.until("fourth", "20 100")
    tmux.type("fourth", "exit $kept\r")
    tmux.until("fourth", "code 42")
    assert f"task {job}.0 is failed" in lab.ctl("attach", str(job), code=125).stderr
    lab.signal(signal.SIGTERM, "h1")
    wait_until(lambda: not lab.running("h1"))
