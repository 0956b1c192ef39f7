"""Finds the variables that the entry point has given a running task, for `exec` and ssh. It runs inside the image.

The entry point cannot be run again for them, as it may start servers or ignore its arguments.
"""

from __future__ import annotations

import os
import time

from depalma.agent.monitor.image_roots import STARTED, STARTER
from depalma.agent.monitor.process_tree import children, read

_SHELLS = ("sh", "bash", "dash", "ash", "ksh", "zsh")
#: Programs that stay as the parent of what they start.
_WRAPPERS = (*_SHELLS, "tini", "dumb-init", "catatonit", "micromamba", "pixi", "uv")
#: Variables that describe one process. So do those of Depalma.
_OF_A_PROCESS = ("PWD", "OLDPWD", "SHLVL", "_", "TERM")
_PAUSE_S = 0.02
#: For so long after its start, a wrapper may still be preparing a command that cannot be found below it.
_PREPARES_FOR_S = 10.0
#: Linux reads no more of a line that begins with `#!`.
_FIRST_LINE_BYTES = 256


def activated(variables: dict[str, str], first_pid: int, command_file: str, deadline_s: float) -> dict[str, str]:
    """Returns the variables for a process that joins a task. It waits for an entry point that is still at work."""
    while _is_at_work(first_pid, command_file) and time.monotonic() < deadline_s:
        time.sleep(_PAUSE_S)
    started = read(STARTED).strip()
    if started.isdigit():
        processes = [int(started)]
    else:
        processes = _processes_to_command(first_pid, _strings_in(command_file)) or _youngest_wrapped(first_pid)
    for pid in reversed(processes):
        of_task = _variables_of(pid)
        # A process that has ended has none, and one that has set its title has overwritten them.
        if "DEPALMA_JOB_ID" in of_task:
            inherited = {name: value for name, value in of_task.items() if not _is_of_a_process(name)}
            return inherited | {name: value for name, value in variables.items() if _is_of_a_process(name)}
    return variables


def _is_at_work(first_pid: int, command_file: str) -> bool:
    """Returns whether the entry point seems to be on its way to the command."""
    if os.path.exists(STARTER):
        return not read(STARTED)
    # Plain words leave no mark, and may never become a process of their own.
    command = _strings_in(command_file)
    is_young = bool(command) and time.time() - os.stat(command_file).st_mtime < _PREPARES_FOR_S
    # A process has no words while it becomes another program.
    may_go_on = _is_known_wrapper(first_pid) or not _strings(first_pid, "cmdline")
    return is_young and may_go_on and not _processes_to_command(first_pid, command)


def _processes_to_command(first_pid: int, command: list[str]) -> list[int]:
    """Returns the processes from the first one down to the nearest that runs the command; none if there is none."""
    lines = [[first_pid]] if command else []
    for line in lines:
        if _runs(line[-1], command):
            return line
        lines += ([*line, child] for child in children(line[-1]))
    return []


def _runs(pid: int, command: list[str]) -> bool:
    """Returns whether a process is the command, or the interpreter of its script. An entry point may append words."""
    words = _strings(pid, "cmdline")
    for position, word in reversed(list(enumerate(words))):  # `bash entry.sh bash` only wraps the command `bash`.
        has_arguments = words[position + 1 : position + len(command)] == command[1:]
        if has_arguments and os.path.basename(word) == os.path.basename(command[0]):
            return position == 0 or _interprets(words[:position], os.path.join(f"/proc/{pid}/cwd", word))
    return False


def _interprets(words: list[str], script: str) -> bool:
    """Returns whether words are a lone shell, or end as the script's first line does. Others wrap the script."""
    last = os.path.basename(words[-1])
    if len(words) == 1 and last in _SHELLS:
        return True
    if not (os.path.isfile(script) and os.access(script, os.R_OK)):
        return False
    with open(script, "rb") as file:
        first_line = os.fsdecode(file.readline(_FIRST_LINE_BYTES)).rstrip()
    return first_line.startswith("#!") and first_line.endswith((f"/{last}", f" {last}"))


def _youngest_wrapped(pid: int) -> list[int]:
    """Returns the first process and, as long as one only wraps a command, its youngest child.

    This is the guess for a command that has become another program, or that the entry point has rewritten.
    """
    found = [pid]
    while (below := children(found[-1])) and _is_wrapper(found[-1], below[-1]):
        found.append(below[-1])
    return found


def _is_wrapper(pid: int, child: int) -> bool:
    """Returns whether a process is a known wrapper, or has started the end of its own command line as `child`."""
    words, of_child = _strings(pid, "cmdline"), _strings(child, "cmdline")
    has_started_its_arguments = 0 < len(of_child) < len(words) and words[-len(of_child) :] == of_child
    return has_started_its_arguments or _is_known_wrapper(pid)


def _is_known_wrapper(pid: int) -> bool:
    names = [os.path.basename(word) for word in _strings(pid, "cmdline")]
    return names[1:3] == ["conda", "run"] or bool(names and names[0] in _WRAPPERS)


def _variables_of(pid: int) -> dict[str, str]:
    entries = _strings(pid, "environ")
    if not entries:  # They are missing for a moment while a process becomes another program.
        time.sleep(_PAUSE_S)
        entries = _strings(pid, "environ")
    return {name: value for name, equals, value in (entry.partition("=") for entry in entries) if name and equals}


def _strings(pid: int, name: str) -> list[str]:
    return _strings_in(f"/proc/{pid}/{name}")


def _strings_in(path: str) -> list[str]:
    return os.fsdecode(read(path)).split("\0")[:-1]


def _is_of_a_process(name: str) -> bool:
    return name in _OF_A_PROCESS or name.startswith("DEPALMA_")
