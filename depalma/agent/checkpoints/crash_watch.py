"""Notices that a program of a script has failed after writing to the checkpoint directory.

`python train.py | tee log` exits with 0 even if the program crashes in the middle of a save. But scripts also go on
after failures that do no harm, so a failure counts only if the directory has changed while the program ran, and no
other program explains the change. In doubt it does not count: a false alarm fails a job that has done its work.

File times are too coarse to tell a program's last write from that of the script's next line. One epoll instance
therefore holds both an inotify descriptor and the pidfds of the programs, and lists them in the order of their events.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import stat
import struct
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import islice

from depalma.agent.monitor import process_roles, process_tree
from depalma.agent.monitor.namespaces import call
from depalma.agent.monitor.process_roles import TaskProcess
from depalma.files.open_writers import has_writer

# See inotify(7). IN_MODIFY would wake the agent at every write, and a program that dies closes its files anyway.
_IN_CLOSE_WRITE, _IN_MOVED_FROM, _IN_MOVED_TO, _IN_CREATE, _IN_DELETE = 0x8, 0x40, 0x80, 0x100, 0x200
_IN_Q_OVERFLOW, _IN_ONLYDIR, _IN_DONT_FOLLOW, _IN_ISDIR = 0x4000, 0x1000000, 0x2000000, 0x40000000
_IN_MOVE_SELF = 0x800
_WATCHED = _IN_CLOSE_WRITE | _IN_MOVED_FROM | _IN_MOVED_TO | _IN_CREATE | _IN_DELETE | _IN_ONLYDIR | _IN_DONT_FOLLOW
#: The number of the directory's watch, the mask, and the length of the name that follows.
_EVENT = struct.Struct("=iI4xI")
#: Enough for the 16,384 events that the kernel queues, with the longest names.
_QUEUE_BYTES = 5 << 20
_MOST_DIRECTORIES, _MOST_RUNNING, _MOST_ENDED, _MOST_FILES = 1000, 32, 200, 10_000
#: The signals by which a program is ended on purpose, as with `kill $!` or `| head`.
_STOP_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGPIPE, signal.SIGTERM)
_SHELL_SIGNAL_BASE = 128
_TIMEOUT_HAS_EXPIRED = 124
#: These wait or pass a program's output on. Their exit codes say nothing about a save.
_BYSTANDERS = frozenset(
    [
        "sleep", "tee", "cat", "head", "tail", "grep", "sed", "awk", "gawk", "mawk", "cut", "tr", "sort", "uniq",
        "ts", "logger", "pv", "gzip", "xz", "zstd",
    ]
)  # fmt: skip


class Program:
    """A process that a script has started, directly or through launchers."""

    def __init__(self, process: TaskProcess) -> None:
        self.process = process
        # A shell starts its background commands with SIGINT and SIGQUIT ignored.
        self.is_in_background = signal.SIGQUIT in process_tree.signals_in(process.pid, b"SigIgn") or any(
            signal.SIGINT in process_tree.signals_in(above.pid, b"SigIgn") for above in process.ancestors()
        )
        # Times are the numbers of the watch's events, and 0 stands for none.
        self.first_change = self.last_change = 0  #: of the directory, while the program ran
        self.ended_at = 0
        self.exit_code: int | None = None  #: negative for a signal

    def has_failed(self) -> bool:
        """Returns whether it has ended badly, and not because somebody wanted it to end."""
        code = self.exit_code
        if not code or (self.process.name, code) == ("timeout", _TIMEOUT_HAS_EXPIRED):
            return False
        number = -code if code < 0 else code - _SHELL_SIGNAL_BASE
        return not (number in _STOP_SIGNALS or (number == signal.SIGKILL and self.is_in_background))

    def excuses(self, failed: Program) -> bool:
        """Returns whether this program has gone well, and may be the real writer or a second try."""
        is_same_command = failed.process in self.process.ancestors() or self.process in failed.process.ancestors()
        if is_same_command or self.has_failed() or (self.is_in_background and self.exit_code):
            return False
        if failed.is_in_background or not self.is_in_background:
            return self.last_change >= failed.first_change
        if self.last_change == failed.last_change:  # A helper such as `nvidia-smi -l &` outlives the writer.
            return 0 < self.ended_at < failed.ended_at
        return self.last_change > failed.last_change


def programs_among(pids: Iterable[int]) -> list[Program]:
    """Returns the programs of the scripts among the processes of a task, except the bystanders. Blocks."""
    programs = filter(process_roles.is_run_by_script, process_roles.look_at(pids))
    return [Program(one) for one in programs if _BYSTANDERS.isdisjoint((one.name, one.executable))]


def _ran_at(programs: list[Program], change: int) -> bool:
    return any(program.first_change <= change <= program.last_change for program in programs)


@dataclass
class _ChangedFile:
    """What has happened to a name since the last commit. Times are the numbers of the watch's events."""

    is_new: bool  #: the committed version cannot have it
    first_change: int
    first_written: int = 0
    deleted_at: int = 0
    last_change: int = 0
    is_gone: bool = False


class CrashWatch:
    """The programs of one attempt, and the changes of its checkpoint directory. Errors of the constructor: OSError."""

    def __init__(self, main_pid: int, checkpoint_exit_code: int) -> None:
        self._checkpoint_exit_code = checkpoint_exit_code
        self._epoll = select.epoll()
        self._main_pidfd = process_tree.open_pidfd(main_pid)
        try:
            self._inotify = call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:
            os.close(self._main_pidfd)
            raise
        # A level-triggered descriptor would keep its place in the list after it has been read.
        for fd in (self._inotify, self._main_pidfd):
            self._epoll.register(fd, select.EPOLLIN | select.EPOLLET)
        self._by_pidfd: dict[int, Program] = {}  #: those whose exit code is not known yet
        self._ended: deque[Program] = deque(maxlen=_MOST_ENDED)
        self._changed: dict[tuple[int, bytes], _ChangedFile] = {}  #: by watch and name
        self._written_unseen: dict[tuple[int, bytes], int] = {}  #: by when, for files that precede their watch
        self._older: set[tuple[int, bytes]] = set()  #: the entries at the last commit, or when the watch began
        self._knows_older = False  #: that set is complete
        self._last_watch = self._last_older_watch = 0  #: the kernel numbers the watched directories in order
        self._must_list = True
        self._events = 0
        self._last_change = self._accepted_change = self._main_ended_at = 0  #: numbers of events
        self._last_overwrite = 0  #: the last change of a file that may be in the committed version
        self.has_new_directories = True  #: `watch_directories` has to be called

    def fileno(self) -> int:
        """Returns a descriptor that is readable when `take_events` has to be called."""
        return self._epoll.fileno()

    def watch_directories(self, paths: Iterable[str]) -> None:
        """Watches the checkpoint directory and those below it. Blocks."""
        must_list, self._must_list, self.has_new_directories = self._must_list, False, False
        is_complete = True
        for count, path in enumerate(islice(map(os.fsencode, paths), _MOST_DIRECTORIES), start=1):
            try:
                # The moves of all directories but the first are reported by their parents.
                watch = call("inotify_add_watch", self._inotify, path, _WATCHED | (_IN_MOVE_SELF if count == 1 else 0))
                is_unseen = watch > self._last_watch and not must_list
                self._last_watch = max(self._last_watch, watch)
                if must_list and is_complete:
                    self._last_older_watch = self._last_watch
                    self._older.update([(watch, name) for name in os.listdir(path)[:_MOST_FILES]])
                    is_complete = len(self._older) < _MOST_FILES and count < _MOST_DIRECTORIES
                if is_unseen:
                    self._note_unseen_files(watch, path)
            except OSError:  # The directory is gone, or the account has no watches left.
                is_complete = False
        if must_list and not self._must_list:  # A commit may have come meanwhile.
            self._knows_older = is_complete

    def _note_unseen_files(self, watch: int, path: bytes) -> None:
        """A save often fills its new directory before that is watched. Errors: OSError."""
        for name in os.listdir(path)[: _MOST_FILES - len(self._written_unseen)]:
            with contextlib.suppress(FileNotFoundError):
                file = os.fsdecode(os.path.join(path, name))
                status = os.lstat(file)
                # An empty or open file may await a program's output.
                if status.st_size and not (stat.S_ISREG(status.st_mode) and has_writer(file)):
                    self._written_unseen[watch, name] = self._last_change

    def add(self, programs: Iterable[Program]) -> None:
        """Follows those of the programs that are new."""
        self.take_events()  # Earlier changes are not theirs.
        known = {program.process for program in self._by_pidfd.values()}
        for program in programs:
            if program.process not in known and len(self._by_pidfd) < _MOST_RUNNING:
                with contextlib.suppress(OSError):  # It has ended meanwhile.
                    pidfd = process_tree.open_pidfd(program.process.pid)
                    self._by_pidfd[pidfd] = program
                    self._epoll.register(pidfd, select.EPOLLIN | select.EPOLLET)

    def take_events(self) -> None:
        """Notes the changes and the ends of programs since the last call."""
        for fd, _ in self._epoll.poll(0):
            self._events += 1
            if fd == self._inotify:
                self._take_changes()
            elif fd == self._main_pidfd:
                self._main_ended_at = self._main_ended_at or self._events
            elif not self._by_pidfd[fd].ended_at:  # A second event comes when the process is reaped.
                self._by_pidfd[fd].ended_at = self._events
        for pidfd, program in list(self._by_pidfd.items()):
            if program.ended_at and (status := program.process.wait_status(pidfd)) is not None:
                code = os.waitstatus_to_exitcode(status)
                program.exit_code = 0 if code == self._checkpoint_exit_code else code
                self._epoll.unregister(pidfd)
                os.close(pidfd)
                del self._by_pidfd[pidfd]
                if program.last_change:
                    self._ended.append(program)

    def _take_changes(self) -> None:
        events, offset = os.read(self._inotify, _QUEUE_BYTES), 0
        while offset < len(events):
            watch, mask, name_bytes = _EVENT.unpack_from(events, offset)
            offset += _EVENT.size + name_bytes
            if name_bytes:
                self._note_change((watch, events[offset - name_bytes : offset].rstrip(b"\0")), mask)
            elif mask & _IN_MOVE_SELF:
                self._note_change((watch, b""), _IN_MOVED_FROM)
            elif mask & _IN_Q_OVERFLOW:
                self._last_overwrite = self._events
            # An event without a name concerns a watched directory itself, which may have been removed.
            if mask & (_IN_ISDIR | _IN_Q_OVERFLOW) or not name_bytes:
                self.has_new_directories = True
        self._last_change = self._events
        for program in self._by_pidfd.values():
            if not program.ended_at:
                program.first_change = program.first_change or self._events
                program.last_change = self._events

    def _note_change(self, name: tuple[int, bytes], mask: int) -> None:
        if mask == _IN_DELETE | _IN_ISDIR and self._knows_older:
            if name in self._changed:
                self._changed[name].deleted_at = self._events
            return  # It was empty, and its files have had their own events.
        # The listing also lacks a file that was removed just before it, so it only judges the targets of moves.
        is_later = name[0] > self._last_older_watch or (bool(mask & _IN_MOVED_TO) and name not in self._older)
        is_new = bool(mask & _IN_CREATE) or (self._knows_older and is_later)
        written = self._written_unseen.get(name, 0)
        file = self._changed.get(name) or _ChangedFile(is_new, written or self._events, written)
        if len(self._changed) < _MOST_FILES:
            self._changed[name] = file
        file.last_change, file.is_gone = self._events, bool(mask & (_IN_DELETE | _IN_MOVED_FROM))
        if mask & _IN_DELETE:
            file.deleted_at = self._events
        if mask & (_IN_CLOSE_WRITE | _IN_MOVED_TO):
            file.first_written = file.first_written or self._events
        if not file.is_new:
            self._last_overwrite = self._events

    def accept_changes(self) -> None:
        """Notes that the directory is complete as it is now."""
        self.take_events()
        self._accepted_change = self._last_change
        self._changed.clear()
        self._written_unseen.clear()
        self._older.clear()
        self._knows_older = False
        self._must_list = self.has_new_directories = True

    def problem(self, *, ignores_new_files: bool = False) -> str:
        """Returns which failure may have left the directory half written; empty if there is none."""
        self.take_events()
        programs = [*self._ended, *self._by_pidfd.values()]
        for program in self._ended:
            if ignores_new_files and self._has_only_added_files(program):
                continue
            if self._is_suspect(program) and not any(other.excuses(program) for other in programs):
                code = program.exit_code or 0
                end = f"died of signal {-code}" if code < 0 else f"exited with {code}"
                return (
                    f"{program.process.name} {end} and may have left the files half written, although the script went "
                    "on; if that failure is expected, run `depalmactl checkpoint` after it"
                )
        return ""

    def _has_only_added_files(self, program: Program) -> bool:
        """Returns whether a whole state lies beside its files: the committed one, or that of an earlier program."""
        if self._last_overwrite <= self._accepted_change:
            return True
        began, files = program.first_change, self._changed.values()
        if self._last_overwrite >= began or any(0 < file.first_written < began <= file.last_change for file in files):
            return False
        earlier = (other for other in self._ended if self._accepted_change < other.last_change < began)
        writers = [other for other in earlier if not other.has_failed() and other.process.name != "rm"]
        # A program removes its old state once it has a new one. A script may do so to make room for the next save.
        removals = {file.last_change for file in files if file.is_gone and not file.is_new}
        saving_began = min((writer.first_change for writer in writers), default=began)
        if removals:  # The committed state is gone, so the script must not delete its successor either.
            saved = (file for file in files if _ran_at(writers, file.first_change))
            removals |= {file.deleted_at for file in saved if file.deleted_at >= file.last_change}
        is_save_left = any(saving_began <= file.last_change < began and not file.is_gone for file in files)
        return is_save_left and all(_ran_at(writers, removal) for removal in removals)

    def _is_suspect(self, program: Program) -> bool:
        if 0 < self._main_ended_at < program.ended_at:
            return False  # The monitor has killed it as a leftover or, after a signal, judges its exit itself.
        if program.is_in_background and program.last_change < self._last_change:
            return False  # The writing has gone on without it.
        return program.has_failed() and program.last_change > self._accepted_change

    def close(self) -> None:
        """Gives the descriptors back. Blocks for some milliseconds."""
        self._epoll.close()
        for fd in (self._inotify, self._main_pidfd, *self._by_pidfd):
            os.close(fd)
