"""Reads the command lines of the ssh and the scp whose proxy we are, for what they never tell a server (ADR 0052)."""

from __future__ import annotations

import getopt
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import unquote

from depalma.model.ssh import SCP_IN_BOTH, SCP_IN_HOME, SCP_IN_TASK

#: A shell may stand between us and ssh, and a wrapper between ssh and scp.
_GENERATIONS = 4
_SSH_OPTIONS = "1246ab:c:e:fgi:kl:m:no:p:qstvxAB:CD:E:F:GI:J:KL:MNO:P:Q:R:S:TVw:W:XYy"


def callers() -> dict[str, list[str]]:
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
