"""The agent's directory: its lock, its reports that are not committed yet, and the output of tasks.

```
lock           held by the agent and by its monitor; the next agent waits until both are gone, or
takeover       gets it through this socket (see agent/monitor/takeover.py)
reports        reports that are not known to be committed, appended
reserve/       see disk_space.py
output/JOB/TASK.ATTEMPT.out|err     what attempts wrote
output/JOB/TASK.ATTEMPT.order       see agent/monitor/output_order.py
output/JOB/TASK.ATTEMPT.files/      see agent/leftovers/leftover_files.py
output/JOB/tags output/gone         see agent/leftovers/retention.py
running/                            see agent/scratch/interrupted_attempts.py
worker-exits/                       see agent/workers/orderly_exits.py
spool/ scratch/ trash/              of the slots and of the workers (see agent/monitor/spawner.py)
blobs/cache/ blobs/out/             fetched arguments and functions; results to be uploaded
blobs/packing/                      see agent/blobs/job_packer.py
code/                               see agent/code/log_replay.py
people/                             see agent/sandboxes/task_directories.py
```
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import logging
import os
import struct
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from depalma.agent.monitor import mounts, output_limit, output_order
from depalma.errors import DepalmaError
from depalma.model import AttemptRef, Report
from depalma.model.output.tail import INLINE_TAIL_BYTES, TAIL_BYTES, AttemptTail, OutputTail, pack
from depalma.upgrades.agent_reports import upgraded_report

log = logging.getLogger(__name__)

_HEAD = struct.Struct("<I")
_COMPACT_BYTES = 8 * 1024 * 1024
#: For opening a file that a task may have replaced: by a link, or by a FIFO, which would block.
UNTRUSTED = os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class DirectoryInUse(DepalmaError):
    """Another agent uses this directory, or its processes are not dead yet."""


def lock_directory(root: Path, wait_s: float) -> int:
    """Locks the agent's directory, waiting up to `wait_s`, and returns the file descriptor that holds the lock.

    The monitor shares the descriptor, so the lock lasts until both processes are gone. Errors: DirectoryInUse.
    """
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    fd = os.open(root / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    end = time.monotonic() + wait_s
    while True:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            break
        except OSError as error:
            if error.errno not in (errno.EWOULDBLOCK, errno.EACCES) or time.monotonic() >= end:
                holder = os.pread(fd, 100, 0).decode(errors="replace").strip() or "unknown"
                os.close(fd)
                raise DirectoryInUse(f"{root}: in use by agent process {holder}, or by its monitor") from error
            time.sleep(0.05)
    sign_lock(fd)
    return fd


def sign_lock(fd: int) -> None:
    """Names this process as the holder of the lock, which relieves the watchdog of the last agent."""
    os.ftruncate(fd, 0)
    os.pwrite(fd, f"{os.getpid()}\n".encode(), 0)


class ReportJournal:
    """Keeps reports on disk until they are committed.

    There is no fsync: if a power failure loses a report, its task runs again.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._encoder = msgspec.msgpack.Encoder()
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        self._size_bytes = os.fstat(self._fd).st_size

    def load(self) -> list[Report]:
        """Returns the journal's reports up to the first damaged record, and truncates the file there."""
        data = os.pread(self._fd, self._size_bytes, 0)
        decoder = msgspec.msgpack.Decoder(tuple[Report, ...])
        reports: list[Report] = []
        at = 0
        with contextlib.suppress(struct.error, msgspec.DecodeError):
            while at < len(data):
                (size,) = _HEAD.unpack_from(data, at)
                reports.extend(map(upgraded_report, decoder.decode(data[at + _HEAD.size : at + _HEAD.size + size])))
                at += _HEAD.size + size
        self._cut(at)
        return reports

    def keep(self, reports: tuple[Report, ...]) -> None:
        """Appends reports as one record. Errors: OSError, and then none of them is in the journal."""
        body = self._encoder.encode(reports)
        record = _HEAD.pack(len(body)) + body
        try:
            _write_whole(self._fd, record)
        except OSError:
            self._cut(self._size_bytes)
            raise
        self._size_bytes += len(record)

    def _cut(self, size_bytes: int) -> None:
        """Truncates the journal. An incomplete record must go, or `load` could not find the records after it."""
        os.ftruncate(self._fd, size_bytes)
        self._size_bytes = size_bytes

    def committed(self, left: Iterable[Report]) -> None:
        """Notes that only the reports in `left` are uncommitted.

        Empties the journal if none is, or compacts a large one.
        """
        if not self._size_bytes:
            return
        if self._size_bytes > _COMPACT_BYTES:
            rest = tuple(left)
            if rest:
                self._rewrite(rest)
                return
        elif any(True for _ in left):
            return
        self._cut(0)

    def _rewrite(self, rest: tuple[Report, ...]) -> None:
        """Atomically replaces the journal by one that holds only `rest`, so that a crash loses no needed report."""
        new = self._path.with_name(f"{self._path.name}.new")
        body = self._encoder.encode(rest)
        fd = os.open(new, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC, 0o600)
        try:
            _write_whole(fd, _HEAD.pack(len(body)) + body)
            os.rename(new, self._path)
        except OSError:
            os.close(fd)  # the disk is full: the file stays as it is
            with contextlib.suppress(OSError):
                os.unlink(new)
            return
        os.close(self._fd)
        self._fd, self._size_bytes = fd, _HEAD.size + len(body)

    def close(self) -> None:
        os.close(self._fd)


def _write_whole(fd: int, data: bytes) -> None:
    """Writes all of `data`, continuing after short writes. Errors: OSError, perhaps after a part was written."""
    while data:
        data = data[os.write(fd, data) :]


class OutputFiles:
    """The output of attempts."""

    def __init__(self, root: Path) -> None:
        self.root = root / "output"
        self.spool = root / "spool"
        #: the streams that were over the limit at the last check, so that each is logged once
        self._cut: set[tuple[AttemptRef, str]] = set()
        self.gone: dict[int, str] = {}  #: jobs of which output was removed, and why (leftovers/retention.py)
        self.root.mkdir(mode=0o700, parents=True, exist_ok=True)

    def final(self, job: int, task: int, attempt: int, stream: str) -> Path:
        """Returns the output file of an ended attempt; no such file = it wrote nothing."""
        return self.root / str(job) / f"{task}.{attempt}.{'err' if stream == 'stderr' else 'out'}"

    def final_stem(self, ref: AttemptRef) -> Path:
        """Returns the path of the output files of an ended attempt, without their ending."""
        return self.final(*ref, "stdout").with_suffix("")

    def live(self, slot: str | Path, stream: str) -> Path:
        """Returns the output file of what is running on a slot (`3`) or in a worker (`w7`).

        A `slot` that is an absolute path, as in a user's sandbox directory, takes the place of the spool directory.
        """
        return self.spool / f"{slot}.{'err' if stream == 'stderr' else 'out'}"

    def tail(self, ref: AttemptRef) -> AttemptTail:
        """Returns the end of what an ended attempt wrote. Errors: OSError."""
        files = {stream: self.final(*ref, stream) for stream in ("stdout", "stderr")}
        ends = {stream: read_slice(path, -TAIL_BYTES, TAIL_BYTES) for stream, path in files.items()}
        cut = tuple(stream for stream, (data, _) in ends.items() if data and output_limit.gap_in(str(files[stream])))
        return AttemptTail(*ends["stdout"], *ends["stderr"], cut)

    def short_tail(self, ref: AttemptRef) -> OutputTail:
        """Returns an ended attempt's output if it fits into a report; else an empty tail, which is uploaded later."""
        sizes_bytes = [_size(self.final(*ref, stream)) for stream in ("stdout", "stderr")]
        if 0 < sum(sizes_bytes) <= INLINE_TAIL_BYTES:
            with contextlib.suppress(OSError):
                return OutputTail(pack(self.tail(ref)))
        return OutputTail()

    def last_words(self, slot: str) -> str:
        """Returns the last line of a slot's standard error after `: `, for a message; empty if there is none."""
        with contextlib.suppress(OSError):
            tail = read_slice(self.live(slot, "stderr"), 0, TAIL_BYTES)[0].decode(errors="replace").strip()
            return ": " + tail.rsplit("\n", 1)[-1] if tail else ""
        return ""

    def cut(self, live: Iterable[tuple[AttemptRef, str | Path]], limit_bytes: int) -> None:
        """Shortens output over the limit. `live`: attempts, each with its slot."""
        logged, self._cut = self._cut, set()
        for ref, slot in live:
            for stream in ("stdout", "stderr"):
                if cut(self.live(slot, stream), limit_bytes):
                    self._cut.add((ref, stream))
        for ref, stream in self._cut - logged:
            log.info("task %d.%d: %s is cut at %d bytes", ref[0], ref[1], stream, limit_bytes)

    def salvage(self, slot: str, ref: AttemptRef | None, trash: Path) -> OutputTail | None:
        """Cleans up the slot of a dead worker: keeps the output of the attempt `ref`, and moves scratch to `trash`.

        Returns the output's tail for the attempt's report; None if there is no attempt, or it wrote nothing.
        """
        wrote = False
        for stream in ("stdout", "stderr"):
            source = self.live(slot, stream)
            try:
                if ref is not None and read_slice(source, 0, 1)[0]:
                    target = self.final(*ref, stream)
                    target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                    source.rename(target)
                    wrote = True
            except OSError as error:
                log.warning("output of a worker that died cannot be kept: %s", error)
            with contextlib.suppress(OSError):
                source.unlink(missing_ok=True)
        if ref is not None and wrote:
            output_order.move(str(self.spool / slot), str(self.final_stem(ref)))
        else:
            output_order.remove(str(self.spool / slot))
        self.clear_scratch(slot, trash)
        return self.short_tail(ref) if ref is not None and wrote else None

    def clear_scratch(self, slot: str, target: Path) -> None:
        """Moves a dead worker's scratch directory with its parent to `target`, where it can be deleted later."""
        scratch = self.root.parent / "scratch" / slot
        try:
            if not os.path.lexists(scratch):
                return
            with contextlib.suppress(OSError):
                scratch.chmod(0o700)  # a directory that must not be written cannot be moved either
            scratch.rename(target)
        except OSError as error:
            log.warning("the scratch directory of a worker that died cannot be moved: %s", error)


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0


def read_slice(path: Path, offset: int, limit_bytes: int) -> tuple[bytes, int]:
    """Returns up to `limit_bytes` from `offset`, and the size of the file.

    A negative offset counts from the end. A missing file reads as empty.
    """
    try:
        fd = os.open(path, os.O_RDONLY | UNTRUSTED)
    except FileNotFoundError:
        return b"", 0
    try:
        size_bytes = os.fstat(fd).st_size
        return os.pread(fd, limit_bytes, offset if offset >= 0 else max(0, size_bytes + offset)), size_bytes
    finally:
        os.close(fd)


def cut(path: Path, limit_bytes: int, *, running: bool = True) -> bool:
    """Drops the middle of a file that is over the limit. Returns whether it was."""
    try:
        if path.stat().st_size <= limit_bytes:
            return False
        output_limit.shorten(str(path), limit_bytes, running=running)
    except OSError:
        return False
    return True


def empty_directory(directory: Path) -> None:
    """Removes the contents of a directory (blocks); what cannot be removed stays."""
    try:
        entries = list(directory.iterdir())
    except OSError:
        return
    for entry in entries:
        if entry.is_dir() and not entry.is_symlink():
            remove_recursively(entry)
        else:
            with contextlib.suppress(OSError):
                entry.unlink(missing_ok=True)


def remove_recursively(directory: Path) -> None:
    """Removes a directory with everything below it, however deep and whatever its permissions (blocks).

    Deeper directories are moved up first, so that neither the stack, nor the number of descriptors, nor the length of
    paths limits what can be removed. No link is followed, even if a task puts one in the place of a directory
    meanwhile.
    """
    top = str(directory)
    pending, moved = [top], 0
    while pending:
        here = pending.pop()
        with contextlib.suppress(OSError), opened_directory(here) as opened:
            os.chmod(opened, 0o700)
            with os.scandir(opened) as entries:
                found = [(entry.name, entry.is_dir(follow_symlinks=False)) for entry in entries]
            for name, is_directory in found:
                if is_directory and mounts.begins_at(f"{here}/{name}"):
                    continue  # something is mounted there, which may hang
                with contextlib.suppress(OSError):
                    if not is_directory:
                        os.unlink(f"{opened}/{name}")
                    elif here == top:
                        pending.append(f"{top}/{name}")
                    else:
                        moved += 1
                        move(f"{opened}/{name}", higher := f"{top}/.{os.getpid()}.{moved}")
                        pending.append(higher)
            if here != top:
                os.rmdir(here)
    with contextlib.suppress(OSError):
        os.rmdir(top)


def move(source: str, target: str) -> None:
    """Renames a file or directory, whatever its permissions. Errors: OSError."""
    try:
        os.rename(source, target)
    except PermissionError:
        with opened_directory(source) as directory:
            os.chmod(directory, 0o700)  # a directory that must not be written cannot be moved either
        os.rename(source, target)


@contextlib.contextmanager
def opened_directory(path: str) -> Iterator[str]:
    """Yields a path that keeps leading to this directory even if a task swaps it for a symbolic link.

    Errors: OSError, also if `path` is a link already, or has one anywhere below a path that this function has given.
    """
    flags, names = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, path.split("/")
    first = 6 if path.startswith("/proc/self/fd/") else len(names)
    fd = os.open("/".join(names[:first]), flags)
    try:
        for name in names[first:]:
            above, fd = fd, os.open(name, flags, dir_fd=fd)
            os.close(above)
        yield f"/proc/self/fd/{fd}"
    finally:
        os.close(fd)
