"""Where the tasks of a step read and write. srun opens all files, so hosts need no common directory."""

from __future__ import annotations

import os
import select
import stat
import subprocess
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence

from depalma.ctl.slurm.steps.allocation import Share
from depalma.ctl.slurm.steps.channel import Kind
from depalma.ctl.slurm.steps.nodes import Node, state_path

_MAX_LINE_BYTES = 64 * 1024
#: job.sh knows the patterns, for the files of the script itself.
_EXPAND = r"""
. "$DEPALMA_SCRATCH/.depalma/slurm/job.sh"
while read -r SLURM_PROCID SLURM_NODEID DEPALMA_HOST; do
    for _d_pattern; do file_name . "$_d_pattern"; printf '%s\0' "$_d_name"; done
done
"""
_OWN_STREAMS = {"/dev/stdout": 1, "/dev/stderr": 2}

_PIECE_BYTES = 256 * 1024


class Streams:
    """The descriptors of each task, and the lines that it has begun. Errors: OSError."""

    def __init__(
        self, options: Mapping[str, str], environ: Mapping[str, str], shares: Sequence[Share], nodes: Sequence[Node]
    ) -> None:
        self._has_labels = "label" in options
        self._label_width = len(str(sum(len(share.ranks) for share in shares) - 1))
        self._is_unbuffered = "unbuffered" in options and not self._has_labels
        self._are_direct = len(shares) == 1 and not self._has_labels
        self.descriptors: dict[tuple[int, Kind], int] = {}
        self.nothing = os.open(os.devnull, os.O_RDONLY)  #: the input of tasks that have none
        self.shared_input = _SharedInput(state_path(environ))
        #: By rank and stream, the beginning of a line that is held back until its end arrives.
        self._begun: dict[tuple[int, Kind], bytes] = {}
        self._files = dict(_OWN_STREAMS)
        self._appends = options.get("open-mode", environ.get("SLURM_OPEN_MODE", "")).lower().startswith("a")
        patterns = [options.get("input", ""), options.get("output", ""), options.get("error", "")]
        patterns = [one.lower() if one.lower() in ("all", "none") else one for one in patterns]
        patterns[2] = patterns[2] or patterns[1]
        tasks = sum(len(share.ranks) for share in shares)
        # The number of a task, in place of a file, connects only that task to srun's own stream.
        chosen = [int(pattern) if pattern.isdecimal() and int(pattern) < tasks else None for pattern in patterns]
        patterns = ["" if one == "all" or rank is not None else one for one, rank in zip(patterns, chosen, strict=True)]
        for rank, names in _file_names(patterns, environ, shares, nodes).items():
            source, output, error = (
                name if only in (None, rank) else os.devnull for name, only in zip(names, chosen, strict=True)
            )
            if source:
                self.descriptors[rank, Kind.STDIN] = os.open(source, os.O_RDONLY)
            elif tasks == 1 or chosen[0] is not None:
                self.descriptors[rank, Kind.STDIN] = 0
            else:
                self.descriptors[rank, Kind.STDIN] = self._copy_of_input(rank)
            self.descriptors[rank, Kind.STDOUT] = self._open(output or "/dev/stdout")
            self.descriptors[rank, Kind.STDERR] = self._open(error or "/dev/stderr")

    def direct(self) -> dict[tuple[int, Kind], int]:
        """Returns the file descriptors that tasks on srun's own node use directly, so that a terminal stays one."""
        return {key: fd for key, fd in self.descriptors.items() if self._are_direct or key[1] == Kind.STDIN}

    def write(self, rank: int, kind: Kind, data: bytes) -> None:
        """Writes whole lines, so that those of different tasks do not mix. Blocks while the reader is slow."""
        data = self._begun.pop((rank, kind), b"") + data
        end = data.rfind(b"\n") + 1
        if not self._has_labels:  # progress bars end their lines like this
            end = max(end, data.rfind(b"\r") + 1)
        if self._is_unbuffered or self._are_direct or len(data) - end > _MAX_LINE_BYTES:
            end = len(data)
        self._begun[rank, kind] = data[end:]
        self._write(rank, kind, data[:end])

    def finish(self, rank: int) -> None:
        """Writes the last, unfinished lines of a task that has exited."""
        for kind in (Kind.STDOUT, Kind.STDERR):
            self._write(rank, kind, self._begun.pop((rank, kind), b""))

    def _write(self, rank: int, kind: Kind, data: bytes) -> None:
        """Writes all of `data` to a task's output file. With --label, each line begins with the task's rank."""
        if data and self._has_labels:
            label = b"%*d: " % (self._label_width, rank)
            data = label + data.removesuffix(b"\n").replace(b"\n", b"\n" + label) + b"\n"
        descriptor = self.descriptors[rank, kind]
        while data:
            try:
                data = data[os.write(descriptor, data) :]
            except BlockingIOError:  # another process has made our stream non-blocking
                select.select([], [descriptor], [])

    def _copy_of_input(self, rank: int) -> int:
        """Returns a descriptor from which one of several tasks reads all of srun's input. A terminal is task 0's."""
        mode = os.fstat(0).st_mode
        if stat.S_ISCHR(mode):
            return self.nothing if rank else 0
        if not (stat.S_ISREG(mode) and os.access("/proc/self/fd/0", os.R_OK)):  # Another account may have opened it.
            return self.shared_input.new_pipe()
        if rank == 0:
            return 0
        copy = os.open("/proc/self/fd/0", os.O_RDONLY)
        os.lseek(copy, os.lseek(0, 0, os.SEEK_CUR), os.SEEK_SET)
        return copy

    def _open(self, name: str) -> int:
        """Returns the file descriptor of an output file. Each file is opened once, so that tasks can share it."""
        if name not in self._files:
            os.makedirs(os.path.dirname(name), exist_ok=True)
            flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | (0 if self._appends else os.O_TRUNC)
            self._files[name] = os.open(name, flags, 0o666)
        return self._files[name]


def _file_names(
    patterns: Sequence[str], environ: Mapping[str, str], shares: Sequence[Share], nodes: Sequence[Node]
) -> dict[int, Sequence[str]]:
    """Returns for each rank the file names that patterns such as `out-%t` expand to. An empty pattern stays empty."""
    lines = {
        rank: f"{rank} {position} {nodes[share.node].host}\n"
        for position, share in enumerate(shares)
        for rank in share.ranks
    }
    if not any(patterns):
        return dict.fromkeys(lines, patterns)
    command = ["/bin/sh", "-c", _EXPAND, "srun", *patterns]
    printed = subprocess.check_output(command, input="".join(lines.values()).encode(), env=environ)
    names = iter(os.fsdecode(printed).split("\0"))
    return {rank: [next(names) for _ in patterns] for rank in lines}


class _SharedInput:
    """Copies srun's standard input into a pipe for each task.

    Often only one task reads, and the others must not hold it up. So the input is read as fast as the fastest task
    takes it, and is kept for the others in a file of `directory`.
    """

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._pipes: list[int] = []
        self._size = 0  #: of what has been read
        self._is_reading = self._has_ended = False
        self._progress = threading.Condition()

    def new_pipe(self) -> int:
        """Returns the descriptor from which one more task reads."""
        reader, writer = os.pipe()
        self._pipes.append(writer)
        return reader

    def start(self, on_error: Callable[[OSError], object]) -> None:
        """Starts a thread for each pipe. After an error the pipe stays open, so that no task takes a part for all."""
        if self._pipes:
            with tempfile.TemporaryFile(dir=self._directory) as file:
                kept = os.dup(file.fileno())
            for pipe in self._pipes:
                threading.Thread(target=self._feed, args=(kept, pipe, on_error), daemon=True).start()

    def _feed(self, kept: int, pipe: int, on_error: Callable[[OSError], object]) -> None:
        sent = 0
        try:
            while sent < self._size or self._read_beyond(kept, sent):
                sent += os.write(pipe, os.pread(kept, min(_PIECE_BYTES, self._size - sent), sent))
        except OSError as error:
            on_error(error)
        else:
            os.close(pipe)

    def _read_beyond(self, kept: int, position: int) -> bool:
        """Waits until the file has more than `position` bytes, or the input has ended. Returns whether it has more."""
        with self._progress:
            self._progress.wait_for(lambda: position < self._size or not self._is_reading)
            if position < self._size or self._has_ended:
                return position < self._size
            self._is_reading = True
        select.select([0], [], [])  # Another process may have made the input non-blocking.
        data = rest = os.read(0, _PIECE_BYTES)
        while rest:
            rest = rest[os.write(kept, rest) :]
        with self._progress:
            self._size, self._is_reading, self._has_ended = position + len(data), False, not data
            self._progress.notify_all()
        return bool(data)
