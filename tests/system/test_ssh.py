"""OpenSSH's programs and rsync reach a sandboxed task on a host to which the client has no route."""

from __future__ import annotations

import os
import random
import shlex
import socket
import subprocess
import sys
import termios
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from tests.support.separate_hosts import SeparateHosts, separate_hosts

HOST = "Dev.depalma"
PIPE = subprocess.PIPE


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeparateHosts]:
    with separate_hosts(tmp_path_factory.mktemp("lab"), hosts=1) as lab, lab.client() as client:
        client.set_host("h1", gpus=1)
        for user in ("ann", "bob"):
            (lab.laptop / f"{user} 100%").write_text(client.add_user(user).token)
        options = "--name Dev --gpus 1 --max-files 200 --env COLOUR=red --env PYTHONHOME=/nowhere"
        lab.ctl(*as_user("ann"), "submit", *options.split(), "--", "sleep", "900")
        (lab.laptop / "config").write_text(lab.ctl(*as_user("ann"), "ssh", "--config").stdout)
        yield lab


def as_user(name: str) -> tuple[str, str]:
    return "--token-file", f"{name} 100%"


@pytest.fixture(scope="module")
def ssh(lab, wait_until) -> Iterator[list[str]]:
    """The command line of ssh. All tests share one connection, as the windows of an editor do."""
    with lab.client() as client:
        wait_until(lambda: client.ps().processes)
    words = ["ssh", "-F", "config", "-oControlPath=control"]
    with subprocess.Popen([*words, "-MN", HOST], cwd=lab.laptop) as master:
        try:
            wait_until(lambda: (lab.laptop / "control").exists() or master.poll() is not None)
            assert master.poll() is None
            yield words
        finally:
            master.terminate()


@pytest.fixture(autouse=True)
def on_laptop(lab, monkeypatch):
    monkeypatch.chdir(lab.laptop)


def run(*words: str, stdin: str = "") -> str:
    return subprocess.check_output(words, input=stdin, text=True, timeout=120)


def test_a_command_has_the_variables_limits_and_sandbox_of_the_task(lab, ssh):
    line = f"echo $COLOUR $DEPALMA_GPUS $(ulimit -n); [ $PWD = $DEPALMA_SCRATCH ] && ! cat {lab.token_file} && exit 7"
    done = lab.ctl(*as_user("ann"), "ssh", "Dev", "-F", os.devnull, line, code=7)
    assert done.stdout == "red 0 200\n"
    assert done.stderr.startswith("cat: ")


def test_a_command_ends_when_nobody_reads_its_output(lab, ssh, wait_until):
    words = shlex.join([sys.executable, "-m", "depalma.ctl", *as_user("ann"), "ssh", "Dev", "-F", os.devnull, "yes"])
    line = f"timeout 60 {words} | head -2; echo $PIPESTATUS"
    done = subprocess.run(["bash", "-c", line], env=lab.client_environ, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["y", "y", "141"]
    assert done.stderr == ""
    with lab.client() as client:
        wait_until(lambda: [each.command for each in client.ps().processes], lambda commands: "yes" not in commands)


def test_rsync_has_equal_checksums_although_the_leader_dies(lab, ssh):
    data = random.Random(0).randbytes(24 << 20)
    Path("data").write_bytes(data)
    with subprocess.Popen(["rsync", "-e", shlex.join(ssh), "--inplace", "--bwlimit=4M", "data", f"{HOST}:"]) as copying:
        try:
            run(*ssh, HOST, "until [ -s data ]; do sleep .1; done")
            assert copying.poll() is None
            lab.kill_leader()
            assert copying.wait(120) == 0
        finally:
            copying.kill()
    assert run(*ssh, HOST, "sha256sum data").split()[0] == sha256(data).hexdigest()
    run("rsync", "-e", shlex.join(ssh), f"{HOST}:data", "back")
    assert Path("back").read_bytes() == data


def test_scp_and_sftp(ssh):
    data = random.Random(1).randbytes(1 << 20)
    Path("a b").write_bytes(data)
    run("scp", *ssh[1:], "a b", f"{HOST}:")
    run("sftp", *ssh[1:], "-b", "-", HOST, stdin="mkdir d\nrename 'a b' d/c\nsymlink c d/link\nls -l d\n")
    run("scp", *ssh[1:], "-r", f"{HOST}:d", ".")
    run("scp", *ssh[1:], "-O", f"{HOST}:d/link", "old")
    assert Path("d/c").read_bytes() == Path("old").read_bytes() == data


def test_a_terminal_has_its_size_and_takes_ctrl_c(ssh, wait_until):
    near, far = os.openpty()
    seen = bytearray()
    with open(near, "r+b", buffering=0) as terminal, open(far) as its:
        os.set_blocking(near, False)

        def type_and_see(keys: bytes, text: bytes) -> None:
            terminal.write(keys)
            wait_until(lambda: seen.extend(terminal.read() or b"") or seen, lambda _: text in seen)

        termios.tcsetwinsize(near, (30, 100))
        with subprocess.Popen(["setsid", "-c", *ssh, HOST], stdin=its, stdout=its, stderr=its) as shell:
            try:
                type_and_see(b"sh -c 'while stty size; do sleep .1; done'\n", b"30 100")
                termios.tcsetwinsize(near, (40, 120))
                type_and_see(b"", b"40 120")
                type_and_see(b"\x03", b"^C")
                type_and_see(b"sleep 900 & seq 5000; exit 3\n", b"4999\r\n5000")
                assert shell.wait(60) == 3
            finally:
                shell.kill()


def test_an_editor_installs_a_server_in_the_home_and_reaches_it(lab, ssh):
    script = (
        f"mkdir ~/.editor && cd ~/.editor && echo hello >page && {sys.executable} -Eum http.server -b 127.0.0.1 0\n"
    )
    socks = 1080  # The network namespace is the test's own.
    words = ["ssh", "-F", "config", "-T", "-D", str(socks), HOST, "bash"]
    with subprocess.Popen(words, stdin=PIPE, stdout=PIPE, text=True, bufsize=1) as editor:
        try:
            editor.stdin.write(script)
            port = int(editor.stdout.readline().split()[5])
            run(*ssh, "-O", "forward", "-L", f"{socks + 1}:127.0.0.1:{port}", HOST)
            for local in (socks, socks + 1):
                with socket.create_connection(("127.0.0.1", local), 60) as sock, sock.makefile("rb") as answer:
                    if local == socks:
                        sock.sendall(b"\4\1" + port.to_bytes(2) + socket.inet_aton("127.0.0.1") + b"\0")
                        answer.read(8)
                    sock.sendall(b"GET /page HTTP/1.0\r\n\r\n")
                    assert answer.read().endswith(b"hello\n")
        finally:
            editor.terminate()
    run(*ssh, HOST, f"while ss -ltn | grep -q ':{port} '; do sleep .1; done")


def test_nothing_may_listen_and_a_quote_never_reaches_the_shell(ssh):
    with pytest.raises(subprocess.CalledProcessError):
        run(*ssh, "-O", "forward", "-R", "0:127.0.0.1:1", HOST)
    resolved = subprocess.run([*ssh, "-G", "a'b.depalma"], capture_output=True, text=True, check=False)
    assert "proxycommand" not in resolved.stdout


def test_another_user_and_an_ended_job_are_told_why(lab, ssh):
    refused = lab.ctl(*as_user("bob"), "ssh", "1", "-F", os.devnull, "true", code=255).stderr
    assert "is not yours" in refused.splitlines()[0]
    lab.ctl("run", "--", "true")
    ended = lab.ctl("ssh", "2", "-F", os.devnull, code=255).stderr
    assert "only while it runs" in ended.splitlines()[0]
