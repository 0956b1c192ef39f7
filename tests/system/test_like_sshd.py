"""The same programs run against OpenSSH's sshd and against a task, and must do the same, or be listed in the manual."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import pytest

from chaos.shell import run
from tests.support.differences import Differences
from tests.support.separate_hosts import SeparateHosts, separate_hosts

FILE = Path(__file__).parent / "originals/ssh/programs.sh"
PROGRAMS = re.findall(r"(?m)^(\w+)\(\)", FILE.read_text().partition("-- programs\n")[2])
#: What a user is told who meets a difference that changes a result.
TOLD = {
    "agent_forwarding": "agent is not forwarded",
    "command_that_is_not_utf8": "exec request failed",
    "left_in_the_background": "end with this connection",
    "output_is_closed_early": "has closed its output",
    "remote_forwarding": "ssh -R",
    "scp_home_and_relative": "two commands",
    "scp_home_of_a_user": "~user paths",
    "scp_on_a_shared_connection": "scp -O",
    "unknown_subsystem": "no subsystem",
    "x11_forwarding": "X11 forwarding request failed",
}


class Outcome(NamedTuple):
    code: int
    output: str
    errors: str
    local_files: dict[str, str]
    remote_files: dict[str, str]


class Server(NamedTuple):
    """A host that ssh reaches. `directories` are its home and, if that is another, where commands start."""

    host: str
    config: Path
    directories: tuple[Path, ...]

    @contextmanager
    def connected(self, wait_until) -> Iterator[Server]:
        control = self.config.with_suffix(".control")
        words = ["ssh", "-F", self.config.name, f"-oControlPath={control.name}", "-MN", self.host]
        with subprocess.Popen(words, cwd=control.parent) as master:
            try:
                wait_until(lambda: control.exists() or master.poll() is not None)
                assert master.poll() is None
                yield self
            finally:
                master.terminate()

    def run(self, program: str) -> Outcome:
        local = self.config.with_name(f"{program}-{self.config.stem}")
        local.mkdir()
        # The path of a socket has to be short.
        variables = {"H": self.host, "CONFIG": f"../{self.config.name}", "CONTROL": f"../{self.config.stem}.control"}
        done = subprocess.run(
            ["bash", "-c", f'. "$0"; {program}', FILE],
            env=os.environ | variables | {"PYTHON": sys.executable},
            cwd=local,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=300,
            check=False,
        )
        remote = {name: held for each in reversed(self.directories) for name, held in files_in(each).items()}
        for path in (path for directory in self.directories for path in directory.iterdir()):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        output, errors = (
            text.decode(errors="replace").replace(self.host, "HOST") for text in (done.stdout, done.stderr)
        )
        return Outcome(done.returncode, output, errors, files_in(local), remote)


def files_in(directory: Path) -> dict[str, str]:
    def described(path: Path) -> str:
        if path.is_symlink():
            return os.readlink(path)
        return f"{path.stat().st_mode:o} {sha256(path.read_bytes()).hexdigest()[:8] if path.is_file() else ''}"

    return {str(path.relative_to(directory)): described(path) for path in directory.rglob("*")}


@pytest.fixture(scope="module")
def lab(tmp_path_factory) -> Iterator[SeparateHosts]:
    with separate_hosts(tmp_path_factory.mktemp("lab"), hosts=1, masters=1) as made:
        yield made


@pytest.fixture(scope="module")
def task(lab, wait_until) -> Iterator[Server]:
    home, work, config = lab.shared / "home", lab.shared / "work", lab.laptop / "task.config"
    home.mkdir()
    work.mkdir()
    with lab.client() as client:
        job = client.command(["sleep", "3000"], cwd=str(work), env={"HOME": str(home), "SHELL": "/bin/bash"})
        wait_until(lambda: client.ps().processes)
    config.write_text(lab.ctl("--token-file", str(lab.token_file), "ssh", "--config").stdout)
    with Server(f"{job.id}.depalma", config, (home, work)).connected(wait_until) as server:
        yield server


@pytest.fixture(scope="module")
def sshd(lab, wait_until) -> Iterator[Server]:
    """It listens on the loopback of the laptop's network namespace, and has a password file of its own."""
    own = lab.directory / "sshd"
    (home := own / "home").mkdir(parents=True)
    Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(own / "key"))
    accounts = re.sub(r"(?m)^root:.*$", f"root:x:0:0::{home}:/bin/bash", Path("/etc/passwd").read_text())
    (own / "passwd").write_text(accounts)
    (own / "config").write_text(
        f"ListenAddress 127.0.0.1\nHostKey {own}/key\nAuthorizedKeysFile {own}/key.pub\nStrictModes no\nUsePAM no\n"
        "PidFile none\nPrintMotd no\nPrintLastLog no\nLogLevel ERROR\nAcceptEnv LANG LC_*\n"
        "Subsystem sftp internal-sftp\nX11Forwarding yes\nXAuthLocation /bin/true\n"
    )
    (config := lab.laptop / "sshd.config").write_text(
        f"HostName 127.0.0.1\nIdentityFile {own}/key\nIdentitiesOnly yes\nKexAlgorithms curve25519-sha256\n"
        "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n"
    )
    script = 'mount --bind "$0/passwd" /etc/passwd && exec "$1" -Def "$0/config"'
    with ExitStack() as stack:
        daemon = subprocess.Popen(["unshare", "--mount", "sh", "-c", script, own, shutil.which("sshd")])
        stack.enter_context(daemon)
        stack.callback(daemon.terminate)
        wait_until(lambda: subprocess.check_output(["ss", "-Hltn", "sport", "22"]))
        yield stack.enter_context(Server("original.test", config, (home,)).connected(wait_until))


@pytest.fixture(scope="module")
def differences() -> Differences:
    return Differences("ssh.md", "Differences from sshd")


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_program_does_what_it_does_with_sshd(program, task, sshd, differences):
    ours = task.run(program)
    differences.judge(program, ours, sshd.run(program))
    assert TOLD.get(program, "") in ours.errors


def test_the_table_names_only_programs_that_exist(differences):
    differences.check_rows(PROGRAMS)
