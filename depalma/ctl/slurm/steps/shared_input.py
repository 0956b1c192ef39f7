"""Gives every task of a step all of an input that can be read only once, such as a pipe."""

from __future__ import annotations

import os
import select
import tempfile
import threading
from collections.abc import Callable

_PIECE_BYTES = 256 * 1024


class SharedInput:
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
