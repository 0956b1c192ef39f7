"""Reads process trees from /proc, and signals and kills them. Standard library only: the monitor loads it.

Before a process is signalled it is checked that the process id still means the same process: a direct child keeps its
id until it is reaped; any other process is held by a pidfd while its parent is compared.
"""

from __future__ import annotations

import contextlib
import os
import resource
import signal
import time
import zlib
from collections.abc import Callable, Iterable, Iterator, Set
from typing import NamedTuple

from depalma.agent.monitor.namespaces import call

_PR_SET_CHILD_SUBREAPER = 36
_PF_EXITING = 4
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434  # the same on all architectures
_RLIMIT_LOCKS = 10
_START_FIELD = 19  #: in what `stat_fields` returns
#: Helpers that Python's process pools and PyTorch start, and the step daemon of a Slurm script.
_END_WITH_THEIR_PARENT = (
    b".resource_tracker import",
    b"multiprocessing.forkserver import",
    b"torch_shm_manager",
    b"steps.pyz\0stepd",
)
#: What was killed is dead by then, or hangs in the kernel.
PATIENCE_S = 1.0
#: Every process that the monitor starts carries this variable, and its children inherit it.
MARKER = "DEPALMA_PROCESS"
#: This variable has the agent's directory, so that a new agent finds what was left when agent and monitor were killed.
OWNER = "DEPALMA_AGENT_DIR"


class ProcessStat(NamedTuple):
    """What `/proc/PID/stat` says; `start` is in clock ticks since boot."""

    state: str
    ppid: int
    pgrp: int
    session: int
    start: int


def become_subreaper() -> None:
    """Makes orphans among the descendants of this process its own children. Errors: OSError."""
    call("prctl", _PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0, about="prctl(PR_SET_CHILD_SUBREAPER)")


def open_pidfd(pid: int) -> int:
    """Returns a pidfd by a raw system call, since conda's Python lacks `os.pidfd_open`. Errors: OSError."""
    return call("syscall", _PIDFD_OPEN, pid, 0, about="pidfd_open")


def ended_child(without: Set[int]) -> int | None:
    """Returns a child of the calling process that waits to be reaped, other than these; None if there is none."""
    only_look = os.WEXITED | os.WNOHANG | os.WNOWAIT
    try:
        found = os.waitid(os.P_ALL, 0, only_look)
        if found is None or found.si_pid not in without:
            return found.si_pid if found else None
        # The kernel names the same child again and again, so each of the others has to be asked for.
        others = (pid for pid in children(os.getpid()) if pid not in without)
        return next((pid for pid in others if os.waitid(os.P_PID, pid, only_look)), None)
    except ChildProcessError:
        return None


def caught_signals(pid: int) -> set[int]:
    """Returns the signals for which a process has a handler; none if it is gone."""
    mask = int(read(f"/proc/{pid}/status").partition(b"\nSigCgt:")[2].partition(b"\n")[0] or b"0", 16)
    return {bit + 1 for bit in range(mask.bit_length()) if mask >> bit & 1}


def link(pid: int, entry: str) -> str:
    """Returns where a link in `/proc/PID` leads; empty if it cannot be read."""
    try:
        return os.readlink(f"/proc/{pid}/{entry}").removesuffix(" (deleted)")
    except OSError:
        return ""


def stat(pid: int) -> ProcessStat | None:
    """Returns the state of a process; None if there is none."""
    words = stat_fields(f"/proc/{pid}/stat")
    if not words:
        return None
    return ProcessStat(words[0].decode(), int(words[1]), int(words[2]), int(words[3]), int(words[_START_FIELD]))


def is_hidden(pid: int) -> bool:
    """Returns whether a process exists although /proc does not show it, as `hidepid` does for other accounts."""
    if stat(pid) is not None:
        return False
    try:
        os.kill(pid, 0)
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True


def has_ended(pid: int) -> bool:
    """Returns whether a process is exiting or gone."""
    return is_stuck(pid) if stat(pid) is not None else not is_hidden(pid)


def stat_fields(path: str) -> list[bytes]:
    """Returns the fields of the `stat` file of a process or a thread, from the state on; none if it is gone."""
    data = read(path)
    return data[data.rindex(b")") + 2 :].split() if data else []


def name(pid: int) -> str:
    """Returns the first 15 bytes of the name of a process; empty if there is none."""
    data = read(f"/proc/{pid}/stat")
    return data[data.index(b"(") + 1 : data.rindex(b")")].decode(errors="replace") if data else ""


def is_stuck(pid: int) -> bool:
    """Returns whether no thread of a process can ever run an instruction of its own again, although it still exists.

    That is so for a thread that is exiting, and for one in uninterruptible sleep (state D) with SIGKILL pending: the
    kernel handles that before it returns to the program, and creates no thread for it either. The process is gone once
    the system call that it is in returns; that one call may still take effect.
    """
    before = threads(pid)
    if not before:  # it is gone, or there are no descriptors left to look
        return not os.path.exists(f"/proc/{pid}")
    # The second listing: an exiting thread may have created another one before.
    return all(_thread_is_stuck(pid, thread) for thread in before) and threads(pid) <= before


def is_busy(pid: int) -> bool:
    """Returns whether a thread of a process computes, or waits for a disk."""
    return any(stat_fields(f"/proc/{pid}/task/{thread}/stat")[:1] in ([b"R"], [b"D"]) for thread in threads(pid))


def threads(pid: int) -> set[str]:
    """Returns the ids of the threads of a process; none if it is gone."""
    try:
        return set(os.listdir(f"/proc/{pid}/task"))
    except OSError:
        return set()


def _thread_is_stuck(pid: int, thread: str) -> bool:
    words = stat_fields(f"/proc/{pid}/task/{thread}/stat")
    if not words:
        return not os.path.exists(f"/proc/{pid}/task/{thread}")
    if words[0] in (b"Z", b"X") or int(words[6]) & _PF_EXITING:
        return True
    if words[0] != b"D":
        return False
    for line in read(f"/proc/{pid}/task/{thread}/status").splitlines():
        if line.startswith(b"SigPnd:"):
            return bool(int(line.split()[1], 16) >> (signal.SIGKILL - 1) & 1)
    return False


def would_go_on(pid: int) -> bool:
    """Returns whether an orphan would keep running if left alone.

    It would not if it has a pending signal, as after `kill $!`, is dying, or is a helper that ends with its parent.
    """
    found = stat(pid)
    if found is None or found.state == "D":  # reading its command line might hang
        return found is not None and not is_stuck(pid)  # The last process in an image waits while that is unmounted.
    has_signal = b"\nShdPnd:\t0000000000000000\n" not in read(f"/proc/{pid}/status")
    command_line = read(f"/proc/{pid}/cmdline")
    return not (has_signal or is_stuck(pid) or any(word in command_line for word in _END_WITH_THEIR_PARENT))


def age_s(found: ProcessStat) -> float:
    """Returns the age of a process."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - found.start / os.sysconf("SC_CLK_TCK")


def status_numbers(pid: int, field: bytes) -> list[int]:
    """Returns the numbers in a line of `/proc/PID/status`; none if the process is gone."""
    line = read(f"/proc/{pid}/status").partition(b"\n%s:" % field)[2].partition(b"\n")[0]
    return [int(word) for word in line.split() if word.isdigit()]


def namespace_pids(pid: int) -> list[int]:
    """Returns the ids of a process in each process namespace that it is in, the innermost last."""
    return status_numbers(pid, b"NSpid")


def environment_value(pid: int, name: str) -> str:
    """Returns a variable of the environment the process was started with; empty if unset or not readable."""
    prefix = name.encode() + b"="
    for item in read(f"/proc/{pid}/environ").split(b"\0"):
        if item.startswith(prefix):
            return item[len(prefix) :].decode(errors="replace")
    return ""


def children(pid: int) -> list[int]:
    """Returns the children of all threads of a process, also dead ones that wait to be reaped."""
    found: list[int] = []
    for thread in sorted(threads(pid), key=int):
        path = f"/proc/{pid}/task/{thread}/children"
        data = read(path)
        if not data and not os.path.exists(path) and os.path.exists(f"/proc/{pid}/task/{thread}"):
            return _children_by_scan(pid)
        found.extend(int(word) for word in data.split())
    return found


class OwnChildren:
    """Lists the children of the calling process, which must have only one thread. Cheaper than `children`."""

    def __init__(self) -> None:
        try:
            self._fd = os.open(f"/proc/self/task/{os.getpid()}/children", os.O_RDONLY | os.O_CLOEXEC)
        except OSError:
            self._fd = -1

    def __call__(self) -> set[int]:
        """Returns their process ids, also of dead ones that wait to be reaped."""
        if self._fd < 0:
            return set(children(os.getpid()))
        data = os.pread(self._fd, 65536, 0)
        while more := os.pread(self._fd, 65536, len(data)):
            data += more
        return {int(word) for word in data.split()}


def descendants(pid: int, without: Iterable[int] = ()) -> Iterator[tuple[int, int]]:
    """Yields (pid, parent) of everything below a process, parents first, `without` some and what is below them."""
    pending = [(child, pid) for child in children(pid)]
    seen = {pid, *without}
    while pending:
        child, parent = pending.pop(0)
        if child in seen:
            continue
        seen.add(child)
        yield child, parent
        pending.extend((grandchild, child) for grandchild in children(child))


def send(pid: int, parent: int, number: int) -> bool:
    """Signals `pid` if it is still a child of `parent`. Returns whether it was signalled."""
    # If its parent has died meanwhile, it is a child of this process.
    return _send_if(lambda now: now.ppid in (parent, os.getpid()), pid, number)


def send_same(pid: int, start: int, number: int) -> bool:
    """Signals `pid` if it is still the process that started at `start`. Returns whether it was signalled."""
    return _send_if(lambda now: now.start == start, pid, number)


def _send_if(is_meant: Callable[[ProcessStat], bool], pid: int, number: int) -> bool:
    """Signals a process if `is_meant` accepts its state. Returns whether it was signalled.

    The pidfd is opened before the check, so the signal cannot reach a later process with the same id.
    """
    try:
        handle = open_pidfd(pid)
    except ProcessLookupError:
        return False
    except OSError:
        handle = -1  # The process may still live, so fall back to `kill` after the check.
    try:
        now = stat(pid)
        if now is None or not is_meant(now):
            return False
        if handle >= 0:
            call("syscall", _PIDFD_SEND_SIGNAL, handle, number, None, 0)
        else:
            os.kill(pid, number)
        return True
    except OSError:
        return False
    finally:
        if handle >= 0:
            os.close(handle)


def send_to_descendants(pid: int, number: int, without: Iterable[int] = ()) -> int:
    """Signals everything below `pid` (not itself). Returns how many were signalled."""
    return sum(send(child, parent, number) for child, parent in descendants(pid, without))


def kill_descendants(on_reaped: set[int] | None = None) -> set[int]:
    """Kills all descendants of the calling process, repeating until none is left.

    Returns an empty set when the kernel reports no child. If all that remain after `PATIENCE_S` hang in the kernel
    (`is_stuck`), it returns their ids. The caller must be a subreaper, so that orphans of killed processes become its
    children and are found in the next round.
    """
    own = os.getpid()
    patient_until_s = time.monotonic() + PATIENCE_S
    while True:
        send_to_descendants(own, signal.SIGKILL)
        try:
            while (done := os.waitpid(-1, os.WNOHANG)[0]) != 0:
                if on_reaped is not None:
                    on_reaped.add(done)
        except ChildProcessError:
            return set()
        if time.monotonic() >= patient_until_s:
            left = {pid for pid, _ in descendants(own)}
            # An empty list means that no descriptor is left to read it: `waitpid` has just said that there are
            # children.
            if left and all(is_stuck(pid) for pid in left):
                return left
        time.sleep(0.002)


@contextlib.contextmanager
def branded(owner: str) -> Iterator[None]:
    """Marks this process, and all that it starts meanwhile, as those of the agent directory `owner`.

    The mark is the value of a limit that Linux has ignored since 2.4.25. Unlike `OWNER` it outlasts `env -i` and
    programs that write their title over their environment (setproctitle, Perl, Redis, PostgreSQL).
    """
    before = resource.getrlimit(_RLIMIT_LOCKS)
    with contextlib.suppress(ValueError, OverflowError):  # there is a hard limit: `OWNER` has to do
        resource.setrlimit(_RLIMIT_LOCKS, (_brand(owner), before[1]))
    try:
        yield
    finally:
        resource.setrlimit(_RLIMIT_LOCKS, before)


def _brand(owner: str) -> int:
    """Returns the value of RLIMIT_LOCKS that marks the processes of an agent directory: a hash of its path."""
    name = os.fsencode(owner)
    return 1 << 62 | zlib.crc32(name) << 30 | zlib.adler32(name) >> 2


def _is_branded(pid: int, owner: str) -> bool:
    try:
        os.kill(pid, 0)  # Anybody can imitate the mark. A process that we cannot kill must not be waited for.
    except OSError:
        return False
    return b" %d " % _brand(owner) in read(f"/proc/{pid}/limits")


def strays(owner: str) -> list[int]:
    """Returns the processes of this machine that were started for the agent directory `owner`, except the caller."""
    own = os.getpid()
    return [
        pid
        for pid in (int(name) for name in os.listdir("/proc") if name.isdigit())
        if pid != own and (_is_branded(pid, owner) or environment_value(pid, OWNER) == owner) and not is_stuck(pid)
    ]


def kill_strays(owner: str) -> int:
    """Kills all processes that an earlier agent of the directory has left. Returns how many there were."""
    killed = 0
    while pids := strays(owner):
        killed += len(pids)
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.05)
    return killed


def _children_by_scan(pid: int) -> list[int]:
    """Finds the children of a process by scanning /proc, for kernels without `/proc/PID/task/TID/children`."""
    pids = (int(name) for name in os.listdir("/proc") if name.isdigit())
    return [other for other in pids if (now := stat(other)) is not None and now.ppid == pid]


def read(path: str) -> bytes:
    """Returns the contents of a file; nothing if it cannot be read."""
    try:
        handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return b""
    try:
        parts = []
        while part := os.read(handle, 65536):
            parts.append(part)
        return b"".join(parts)
    except OSError:
        return b""
    finally:
        os.close(handle)


def is_outside(pid: int, top: int) -> bool:
    """Returns whether a process is known to live outside the process tree below `top`."""
    while pid != top and (found := stat(pid)) is not None:
        if not (pid := found.ppid):
            return True
    return False
