"""`ssh`: lets OpenSSH and the tools that use it reach the inside of a running task (ADR 0052).

The command lines of the ssh and the scp whose proxy we are give what they never tell a server.
"""

from __future__ import annotations

import getopt
import os
import re
import select
import shlex
import shutil
import signal
import stat
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import unquote

import click

from depalma.ctl import failures
from depalma.ctl.command import PASS_THROUGH, command
from depalma.ctl.commands.sessions.forward import task_of
from depalma.ctl.failures import Failure
from depalma.ctl.global_options import own_command
from depalma.ctl.render.output import print_document
from depalma.ctl.session import CliSession
from depalma.model.protocols.ssh import SCP_IN_BOTH, SCP_IN_HOME, SCP_IN_TASK, SSH_SERVER

if TYPE_CHECKING:
    pass

_DOMAIN = "depalma"
_CHUNK_BYTES = 256 * 1024
_LOOK_S = 0.05
#: The cluster authenticates both ends, and each connection has a new host key.
_SETTINGS = {
    "StrictHostKeyChecking": "no",
    "UserKnownHostsFile": os.devnull,
    "PreferredAuthentications": "none",
    "ForwardAgent": "no",
    "ServerAliveInterval": "0",  # The exec session underneath survives lost connections.
    "LogLevel": "ERROR",
}

#: A shell may stand between us and ssh, and a wrapper between ssh and scp.
_GENERATIONS = 4
_SSH_OPTIONS = "1246ab:c:e:fgi:kl:m:no:p:qstvxAB:CD:E:F:GI:J:KL:MNO:P:Q:R:S:TVw:W:XYy"


@command(
    "ssh",
    context_settings=PASS_THROUGH,
    examples=(
        "depalmactl ssh 42",
        "depalmactl ssh 42.7 -L 6006:localhost:6006",
        "depalmactl ssh --config >> ~/.ssh/config   # once, for rsync and the like",
        "rsync -a data/ 42.depalma:data/",
    ),
)
@click.option("--config", is_flag=True, help="Print an entry for ~/.ssh/config.")
@click.option("--proxy", hidden=True)
@click.argument("job", required=False, metavar="JOB[.TASK]|NAME")
@click.argument("words", nargs=-1, metavar="[SSH_OPTION…] [CMD ARG…]", type=click.UNPROCESSED)
@click.pass_obj
def ssh(session: CliSession, /, job: str | None, words: tuple[str, ...], config: bool, proxy: str | None) -> None:
    """Connect to a running task with ssh.

    You get the task's directory, variables, GPUs, limits and sandbox, and need no account or key on its host.
    Everything after the job goes to ssh, and the exit code is that of ssh.

    With the entry that --config prints, ssh, scp, sftp, rsync and VS Code reach a task as the host 42.depalma,
    42.7.depalma or NAME.depalma, where NAME is the name of a job of yours.
    """
    if sum(map(bool, (job, config, proxy))) != 1:
        raise click.UsageError("give either a job or --config")
    if config:
        _print_entry(session)
        return
    session.passes_job_code = True
    sys.exit(_be_proxy(session, proxy) if proxy else _run_ssh(session, job or "", words))


def _print_entry(session: CliSession) -> None:
    """Prints the entry for ~/.ssh/config that sends connections to `*.depalma` through `depalmactl`."""
    # ssh puts the name into a shell line. Before OpenSSH 9.6, a quote in it would end the quoting there.
    lines = [f"""Host *.{_DOMAIN} "!*'*\"""", *(f"    {name} {value}" for name, value in _settings(session).items())]
    if session.structured:
        print_document(session, {"config": "\n".join(lines)})
    else:
        click.echo("\n".join(["", *lines]))  # The file that it is appended to may lack its last line feed.


def _run_ssh(session: CliSession, name: str, words: tuple[str, ...]) -> int:
    """Runs ssh with `depalmactl` as its proxy to a task. Returns ssh's exit code, unless ssh replaces this process."""
    job, task = task_of(session, name)
    program = shutil.which("ssh")
    if program is None:
        message = "ssh is not installed here; `depalmactl exec` gives a shell without it"
        raise Failure(message, exit_code=failures.OWN_FAILURE, code="no_ssh")
    host = f"{job}.{_DOMAIN}" if task is None else f"{job}.{task}.{_DOMAIN}"
    # A shared connection with this name could lead to another cluster.
    settings = _settings(session) | {"ControlPath": "none"}
    argv = [program, *(f"-o{name}={value}" for name, value in settings.items()), host, *words]
    if os.name == "nt":  # Windows cannot replace a process.
        return subprocess.call(argv)
    if not stat.S_ISFIFO(os.fstat(1).st_mode):
        os.execv(program, argv)
    return _run_into_pipe(session, argv)


def _run_into_pipe(session: CliSession, argv: list[str]) -> int:
    """Runs ssh and copies its output, so that the connection can be ended once nobody reads that output.

    ssh reports a broken pipe only to OpenSSH's own server. With any other it discards output for as long as some comes.
    """
    stderr = subprocess.STDOUT if os.path.sameopenfile(1, 2) else None  # One pipe preserves the order of the two.
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=stderr, close_fds=False) as child:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda received, _: child.send_signal(received))
        try:
            _copy_output(child)
        except BrokenPipeError:
            if child.poll() is None:
                child.terminate()
            return 128 + signal.SIGPIPE
    return child.returncode if child.returncode >= 0 else 128 - child.returncode


def _copy_output(child: subprocess.Popen[bytes]) -> None:
    """Copies ssh's stdout to ours until it is closed, or ssh has exited and the pipe is empty."""
    assert child.stdout is not None
    while True:
        has_exited = child.poll() is not None  # With `ssh -f`, a process in the background holds the pipe open.
        is_readable = select.select([child.stdout], [], [], _LOOK_S)[0]
        data = os.read(child.stdout.fileno(), _CHUNK_BYTES) if is_readable else b""
        if not data and (is_readable or has_exited):
            return
        while data:
            select.select([], [1], [])  # Another program may have made the pipe non-blocking.
            data = data[os.write(1, data) :]


def _be_proxy(session: CliSession, host: str) -> int:
    """Acts as ssh's ProxyCommand: connects stdin and stdout to an SSH server that is started inside the task."""
    from depalma.client.sessions.exec import ask
    from depalma.ctl.exec_terminal import ExecTerminal
    from depalma.model.protocols.streams import INTERACTIVE_PATIENCE_S

    job, task = task_of(session, host.rpartition(".")[0] or host)
    callers = _calling_programs()
    if asks_for_agent(callers.get("ssh", [])):
        session.warn("your agent is not forwarded, because other users' tasks on the host could use its keys")
    place = scp_place(callers.get("scp", []), host)
    terminal = ExecTerminal(session, on_tty=False, patience_s=INTERACTIVE_PATIENCE_S)
    return terminal.run(lambda: ask(job, task, SSH_SERVER, terminal=place))


def _settings(session: CliSession) -> dict[str, str]:
    """Returns the options with which ssh reaches a task. `%n` is the host's name, so any other `%` is doubled."""
    words = own_command(session, "ssh", "--proxy")
    join = subprocess.list2cmdline if os.name == "nt" else shlex.join
    host = "%n" if os.name == "nt" else "'%n'"
    return {"ProxyCommand": f"{join(words).replace('%', '%%')} {host}", **_SETTINGS}


def _calling_programs() -> dict[str, list[str]]:
    """Returns the arguments of our nearest ancestors by the names of their programs, as far as they can be read."""
    found: dict[str, list[str]] = {}
    pid = os.getppid()
    for _ in range(_GENERATIONS if os.name == "posix" else 0):
        try:
            pid, (program, *arguments) = _parent_and_words(pid)
        except OSError, ValueError, subprocess.CalledProcessError:  # There is no such process, or it is hidden.
            break
        found.setdefault(os.path.basename(program), arguments)
    return found


def _parent_and_words(pid: int) -> tuple[int, list[str]]:
    """Returns the pid of a process's parent, and the process's own command line."""
    if sys.platform == "linux":
        parent = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[1]
        return int(parent), os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).split("\0")[:-1]
    line = subprocess.check_output(["ps", "-ww", "-o", "ppid=", "-o", "args=", "-p", str(pid)])
    number, *words = os.fsdecode(line).split()
    return int(number), words


def scp_place(arguments: Sequence[str], host: str) -> str:
    """Returns where the relative remote paths among scp's arguments start: in the home, the task's directory or both.

    The result is empty if the arguments name no relative path on `host`.
    """
    name = re.escape(host)
    places = set()
    for word in arguments:
        if uri := re.fullmatch(rf"(?is)scp://(?:[^/]*@)?{name}(?::[0-9]*)?(?:/(.*))?", word):
            path = unquote(uri[1] or "")
        elif operand := re.fullmatch(rf"(?is)(?:[^/:]*@)?\[?{name}\]?:(.*)", word):
            path = operand[1]
        else:
            continue
        if not path.startswith("/"):
            places.add(SCP_IN_HOME if path.partition("/")[0] == "~" else SCP_IN_TASK)
    return SCP_IN_BOTH if len(places) > 1 else "".join(places)


def asks_for_agent(arguments: Sequence[str]) -> bool:
    """Returns whether these arguments of ssh turn on the forwarding of its agent."""
    try:
        before, rest = getopt.getopt(list(arguments), _SSH_OPTIONS)
        after, _ = getopt.getopt(rest[1:], _SSH_OPTIONS)  # Options may follow the host too.
    except getopt.GetoptError:  # That is an ssh which we do not know.
        return False
    return any(
        option == "-A" or (option == "-o" and re.match(r"(?i)ForwardAgent[ =]+(?![ =]|no$|false$)", value))
        for option, value in (*before, *after)
    )
