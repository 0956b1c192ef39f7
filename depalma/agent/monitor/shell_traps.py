"""Finds out whether a shell script has a trap for a signal. Standard library only.

The kernel tells only which signals a process catches, and shells catch some in order to die of them. After
`trap ... EXIT`, Bash catches nearly all, so it looks the same with and without `trap ... USR1`. Its subshells
lose the traps, but go on catching some or all of these signals.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import stat
import struct
from typing import NamedTuple

from depalma.agent.monitor import mounts, process_tree

#: The shells by the name of their executable, each with the fatal signals that it catches without any trap.
SHELLS = {
    **dict.fromkeys(["sh", "ash", "bash", "busybox", "dash", "fish", "ksh", "ksh93"], (signal.SIGINT,)),
    "mksh": (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGALRM, signal.SIGTERM),
    "tcsh": (signal.SIGALRM,),
    "zsh": (signal.SIGHUP,),
}
#: The files are the task's, so no size in them is trusted.
_MOST_EXECUTABLE_BYTES, _MOST_SCRIPT_BYTES = 8 << 20, 256 << 10
#: Bash exports this array for loadable builtins. It holds the address of each trap's command, by signal number.
_BASH_TRAPS = b"trap_list\0"
_EXIT = 0  #: the number of the exit trap
#: Bash exports these flags too. Their values are in its command.h.
_BASH_SUBSHELL_FLAGS = b"subshell_environment\0"
_SUBSHELL_PROCSUB, _SUBSHELL_RESETTRAP, _SUBSHELL_IGNTRAP = 0x20, 0x80, 0x100
_ADDRESS, _FLAGS = struct.Struct("=Q"), struct.Struct("=i")
_FLAGS_FIELD, _PF_FORKNOEXEC = 6, 0x40  #: in what `process_tree.stat_fields` returns
# The fields of 64-bit ELF that are needed here; see elf(5) and getauxval(3).
_ELF64, _SHT_DYNSYM, _AT_ENTRY = b"\x7fELF\x02", 11, 9
_HEADER = struct.Struct("=24xQ8xQ12xH")  #: e_entry, e_shoff, e_shnum
_SECTION = struct.Struct("=4xI16xQQI20x")  #: sh_type, sh_offset, sh_size, sh_link
_SYMBOL = struct.Struct("=I4xQ8x")  #: st_name, st_value
_AUXILIARY_VALUE = struct.Struct("=QQ")


class Trap(NamedTuple):
    """Whether a script has a trap for a signal."""

    is_set: bool
    is_guessed: bool = False  #: the answer comes from the text of the script


def find(pid: int, shell: str, number: int) -> Trap:
    """Returns whether one of `SHELLS`, which catches a signal, does so for a trap of its script."""
    # The handler that a subshell of Bash has inherited does not always show in the other signals that it catches.
    shells = {pid, _script_of(pid)} if shell == "bash" else {pid}
    is_plain = number not in SHELLS[shell] and not any(map(_catches_nearly_all, shells))
    if (shell == "bash" or not is_plain) and (is_set := _bash_has_trap(pid, number)) is not None:
        return Trap(is_set)
    return Trap(is_set=True) if is_plain else Trap(_guess_trap(pid, number), is_guessed=True)


def runs_exit_trap_on_signals(pid: int) -> bool:
    """Returns whether a shell catches nearly all fatal signals for its own `trap ... EXIT`, as Bash and ksh do."""
    if not _catches_nearly_all(pid):
        return False
    if _script_of(pid) == pid:
        return True
    is_set = _bash_has_trap(pid, _EXIT)
    return _guess_trap(pid, _EXIT) if is_set is None else is_set


def may_run_exit_trap(pid: int, shell: str, number: int) -> bool:
    """Returns whether one of `SHELLS`, which catches a signal without a trap for it, may do more than die of it."""
    return number in SHELLS[shell] or runs_exit_trap_on_signals(pid)


def _catches_nearly_all(pid: int) -> bool:
    return process_tree.handles(pid, signal.SIGSYS)  # Scripts have no use for this signal.


def _script_of(pid: int) -> int:
    """Returns the shell that a subshell descends from by forks alone; for any other shell, that shell itself."""
    executable = process_tree.link(pid, "exe")
    while executable and (words := process_tree.stat_fields(f"/proc/{pid}/stat")):
        parent = int(words[1])
        if not int(words[_FLAGS_FIELD]) & _PF_FORKNOEXEC or process_tree.link(parent, "exe") != executable:
            break
        pid = parent
    return pid


def _is_readable(pid: int) -> bool:
    """Returns whether a process exists and does not wait for a file server, when reading its memory might hang."""
    now = process_tree.stat(pid)
    return now is not None and now.state != "D"


def _bash_has_trap(pid: int, number: int) -> bool | None:
    """Looks a trap up in the memory of a running Bash. Returns None if it is no Bash, or cannot be read."""
    if not _is_readable(pid):
        return None
    try:
        trapped, flags = _read_bash_traps(pid)
    except (OSError, LookupError, OverflowError, ValueError, struct.error):
        return None
    # A subshell keeps the commands of its parent's traps, only for `trap -p`, until it sets or removes a trap itself.
    if flags & (_SUBSHELL_RESETTRAP | _SUBSHELL_IGNTRAP):
        return False
    # In `(a | tee >(b))`, Bash loses those flags. An exit trap that no signal would run shows that the table is stale.
    if flags & _SUBSHELL_PROCSUB and _EXIT in trapped and not _catches_nearly_all(pid):
        return False
    return number in trapped


def _read_bash_traps(pid: int) -> tuple[set[int], int]:
    """Returns the numbers that have a command in the table of traps of a running Bash, and its subshell flags."""
    entry_point = dict(_AUXILIARY_VALUE.iter_unpack(process_tree.read(f"/proc/{pid}/auxv")))[_AT_ENTRY]
    executable = _read_local(pid, "exe", _MOST_EXECUTABLE_BYTES)
    traps_at = entry_point + _offset_from_entry_point(executable, _BASH_TRAPS)
    flags_at = entry_point + _offset_from_entry_point(executable, _BASH_SUBSHELL_FLAGS)
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        # The flags come first: `trap` empties the table before it clears them.
        (flags,) = _FLAGS.unpack(os.pread(memory.fileno(), _FLAGS.size, flags_at))
        table = _ADDRESS.iter_unpack(os.pread(memory.fileno(), signal.NSIG * _ADDRESS.size, traps_at))
    return {number for number, (at,) in enumerate(table) if at not in (signal.SIG_DFL, signal.SIG_IGN)}, flags


def _offset_from_entry_point(executable: bytes, symbol: bytes) -> int:
    """Returns where an exported symbol lies. Errors: LookupError, struct.error."""
    if executable.startswith(_ELF64):
        entry_point, sections_at, count = _HEADER.unpack_from(executable)
        sections = list(_SECTION.iter_unpack(executable[sections_at : sections_at + count * _SECTION.size]))
        _, symbols_at, size_bytes, names_section = {section[0]: section for section in sections}[_SHT_DYNSYM]
        _, names_at, _, _ = sections[names_section]
        for name_at, address in _SYMBOL.iter_unpack(executable[symbols_at : symbols_at + size_bytes]):
            if executable.startswith(symbol, names_at + name_at):
                return int(address - entry_point)
    raise LookupError(symbol)


def script_text(pid: int) -> str:
    """Returns the arguments of a shell, which include the text after `-c`, and the script that they name."""
    arguments = os.fsdecode(process_tree.read(f"/proc/{pid}/cmdline")).split("\0")
    names = set(map(os.path.basename, arguments))
    script = b""
    with contextlib.suppress(OSError):
        # A shell keeps its script open, on a descriptor above those that the script may use.
        for fd in sorted(os.listdir(f"/proc/{pid}/fd"), key=int, reverse=True):
            if os.path.basename(process_tree.link(pid, f"fd/{fd}")) in names:
                script = _read_local(pid, f"fd/{fd}", _MOST_SCRIPT_BYTES)
                break
    return "\n".join([*arguments, os.fsdecode(script)])[:_MOST_SCRIPT_BYTES]


def without_comments(script: str) -> str:
    """Returns the text of a script without comments, and with continued lines joined."""
    return re.sub(r"(?m)(^|[ \t])#.*|\\\n", "", script)


def _guess_trap(pid: int, number: int) -> bool:
    """Guesses from the text of its script whether a shell has a trap."""
    script = _script_of(pid)  # A subshell may have closed the file.
    if not _is_readable(script):
        return False
    # If the script catches the signal too, one trap is taken for the script's, and a subshell needs another.
    is_shared = script != pid and process_tree.handles(script, signal.SIGSYS if number == _EXIT else number)
    return _count_traps(script_text(script), number) > (1 if is_shared else 0)


def _count_traps(script: str, number: int) -> int:
    """Returns in how many places the text of a script seems to set a trap for a signal, or an exit trap."""
    name = "EXIT" if number == _EXIT else signal.Signals(number).name.removeprefix("SIG")
    code = without_comments(script)
    # The action is one word, whose quoted parts may span lines. `-` removes a trap. The bounds keep the search fast.
    action = r"""(?!-\s)(?:'[^']*+'|"(?:\\.|[^"\\])*+"|\\.|[^\s'"\\;]){1,200}+"""
    trap = rf"\btrap[ \t]+(?:-- )?{action}(?:[ \t]+\w+){{0,32}}[ \t]+(?i:(?:SIG)?{name}|{number})\b"
    zsh_function, fish_function = rf"\bTRAP{name}\b", rf"--on-signal[ =](?:SIG)?{name}\b"
    return len(re.findall(f"{trap}|{zsh_function}|{fish_function}", code))


def _read_local(pid: int, link: str, most_bytes: int) -> bytes:
    """Returns the start of a file that a process has open; nothing if reading it might hang. Errors: OSError."""
    path = f"/proc/{pid}/{link}"
    is_local = mounts.is_local(process_tree.link(pid, link), process_tree.read(f"/proc/{pid}/mountinfo"))
    if not is_local or not stat.S_ISREG(os.stat(path).st_mode):
        return b""
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        return os.pread(fd, most_bytes, 0)
    finally:
        os.close(fd)
