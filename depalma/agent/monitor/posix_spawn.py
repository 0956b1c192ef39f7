"""Starts a program in a session of its own by the C library's `posix_spawn`. Standard library only.

`os.posix_spawn` cannot make a session in a Python that was built for old systems, as those of conda are. A fork of the
monitor can, but costs a short command four times as much: both sides copy each page that they write to.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Sequence

from depalma.agent.monitor.fork_exec import Program

_LIBC = ctypes.CDLL(None)
#: The flags SETSIGDEF, SETSIGMASK and SETSID. They are the same in glibc and musl.
_FLAGS = 0x04 | 0x08 | 0x80
#: Room for one of the C library's opaque structures. The largest has 336 bytes.
_Opaque = ctypes.c_uint64 * 128
_SIGNAL_SET_BYTES = 128


def _check(errno: int) -> None:
    if errno:
        raise OSError(errno, os.strerror(errno))


_attributes = _Opaque()
_check(_LIBC.posix_spawnattr_init(_attributes))
_check(_LIBC.posix_spawnattr_setsigdefault(_attributes, b"\xff" * _SIGNAL_SET_BYTES))
_check(_LIBC.posix_spawnattr_setsigmask(_attributes, bytes(_SIGNAL_SET_BYTES)))
#: False with a glibc before 2.26, which cannot make a session.
IS_USABLE = _LIBC.posix_spawnattr_setflags(_attributes, _FLAGS) == 0


def start(program: Program, terminal: str) -> int:
    """Returns the id of a new process, once it has become the program. No signal is blocked or ignored in it.

    A `terminal` takes the place of the descriptors. Errors: OSError; ValueError if a word cannot be passed on.
    """
    path, argv, environment, descriptors = program
    if not all(environment) or b"=" in b"".join(environment):
        raise ValueError("illegal environment variable name")
    words, variables = _strings(argv), _strings(list(map(b"=".join, environment.items())))
    pid, actions = ctypes.c_int(), _Opaque()
    _check(_LIBC.posix_spawn_file_actions_init(actions))
    try:
        if terminal:  # The leader of a new session opens it, so that it becomes the controlling terminal.
            _check(_LIBC.posix_spawn_file_actions_addopen(actions, 0, os.fsencode(terminal), os.O_RDWR, 0))
            descriptors = [0, 0, 0]
        for number, fd in enumerate(descriptors):
            _check(_LIBC.posix_spawn_file_actions_adddup2(actions, fd, number))
        _check(_LIBC.posix_spawn(ctypes.byref(pid), path, actions, _attributes, words, variables))
    finally:
        _LIBC.posix_spawn_file_actions_destroy(actions)
    return pid.value


def _strings(words: Sequence[bytes]) -> ctypes.Array[ctypes.c_char_p]:
    """Returns words as C wants them, with a null pointer at the end. Errors: ValueError."""
    if b"\0" in b"".join(words):
        raise ValueError("embedded null byte")
    return (ctypes.c_char_p * (len(words) + 1))(*words)
