"""Finds out whether a shell script has a trap for a signal. Standard library only.

The kernel tells only which signals a process catches, and shells catch some in order to die of them. After
`trap ... EXIT`, Bash catches nearly all, so it looks the same with and without `trap ... USR1`.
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
_ADDRESS = struct.Struct("=Q")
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
    if not runs_exit_trap_on_signals(pid) and number not in SHELLS[shell]:
        return Trap(is_set=True)
    now = process_tree.stat(pid)
    if now is None or now.state == "D":  # Reading the memory of a process that waits for a file server might hang.
        return Trap(is_set=False, is_guessed=True)
    try:
        return Trap(_bash_has_trap(pid, number))
    except (OSError, LookupError, OverflowError, ValueError, struct.error):  # It is no Bash, or may not be read.
        return Trap(_names_trap(script_text(pid), number), is_guessed=True)


def runs_exit_trap_on_signals(pid: int) -> bool:
    """Returns whether a shell catches nearly all fatal signals, as Bash and ksh do after `trap ... EXIT`."""
    return process_tree.handles(pid, signal.SIGSYS)  # Scripts have no use for this signal.


def _bash_has_trap(pid: int, number: int) -> bool:
    """Looks a signal up in the table of traps in the memory of a running Bash."""
    entry_point = dict(_AUXILIARY_VALUE.iter_unpack(process_tree.read(f"/proc/{pid}/auxv")))[_AT_ENTRY]
    traps = entry_point + _offset_from_entry_point(_read_local(pid, "exe", _MOST_EXECUTABLE_BYTES), _BASH_TRAPS)
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        (command,) = _ADDRESS.unpack(os.pread(memory.fileno(), _ADDRESS.size, traps + number * _ADDRESS.size))
    return command not in (signal.SIG_DFL, signal.SIG_IGN)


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


def _names_trap(script: str, number: int) -> bool:
    """Guesses from the text of a script whether it sets a trap for a signal."""
    name = signal.Signals(number).name.removeprefix("SIG")
    code = without_comments(script)
    # The action is one word, whose quoted parts may span lines. `-` removes a trap. The bounds keep the search fast.
    action = r"""(?!-\s)(?:'[^']*+'|"(?:\\.|[^"\\])*+"|\\.|[^\s'"\\;]){1,200}+"""
    trap = rf"\btrap[ \t]+(?:-- )?{action}(?:[ \t]+\w+){{0,32}}[ \t]+(?i:(?:SIG)?{name}|{number})\b"
    zsh_function, fish_function = rf"\bTRAP{name}\b", rf"--on-signal[ =](?:SIG)?{name}\b"
    return re.search(f"{trap}|{zsh_function}|{fish_function}", code) is not None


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
