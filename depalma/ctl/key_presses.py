"""Single key presses from a terminal, without Enter."""

from __future__ import annotations

import os
import re
import select
import sys
import time
from importlib.util import find_spec
from types import TracebackType
from typing import Any

#: One key: an escape sequence, or any character.
_KEY = re.compile(r"\x1b[\[O][0-9;]*[@-~]|.", re.DOTALL)
_NAMES = {
    "\x1b[A": "up", "\x1b[B": "down", "\x1b[C": "right", "\x1b[D": "left",
    "\x1b[5~": "page-up", "\x1b[6~": "page-down",
    "\x1b[H": "home", "\x1b[1~": "home", "\x1b[F": "end", "\x1b[4~": "end",
    "\r": "enter", "\n": "enter", "\x03": "ctrl-c", "\x1b": "escape",
}  # fmt: skip


def key_names(typed: str) -> list[str]:
    """Splits terminal input into the names of keys. Over ssh, several keys often arrive in one read."""
    return [_NAMES.get(key.replace("\x1bO", "\x1b["), key) for key in _KEY.findall(typed)]


class KeyPresses:
    """A context in which the terminal delivers each key at once and without echo. Its mode is restored afterwards.

    If stdin is not a terminal, and on Windows, no key is ever read, and `wait` only sleeps.
    """

    def __init__(self) -> None:
        self._terminal = sys.stdin.fileno() if sys.stdin.isatty() and find_spec("termios") else -1
        self._before: list[Any] = []
        self._keys: list[str] = []

    def __enter__(self) -> KeyPresses:
        if self._terminal >= 0:
            import termios
            import tty

            self._before = termios.tcgetattr(self._terminal)
            tty.setcbreak(self._terminal)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._terminal >= 0:
            import termios

            termios.tcsetattr(self._terminal, termios.TCSADRAIN, self._before)

    def wait(self, timeout_s: float) -> str:
        """Returns the name of the next key, or "" if none is pressed within `timeout_s`."""
        if self._terminal < 0:
            time.sleep(timeout_s)
            return ""
        if not self._keys and select.select([self._terminal], [], [], timeout_s)[0]:
            typed = os.read(self._terminal, 4096).decode("utf-8", "replace")
            self._keys = key_names(typed) or ["ctrl-c"]  # An empty read means that the terminal is closed.
        return self._keys.pop(0) if self._keys else ""
