"""Where the user of a program reads what the client has to say: on stderr, or in a notebook."""

from __future__ import annotations

import contextlib
import sys


def is_notebook() -> bool:
    """Returns whether this process is the kernel of a notebook."""
    ipython = sys.modules.get("IPython")
    return ipython is not None and hasattr(ipython.get_ipython(), "kernel")


def say(text: str) -> None:
    """Writes a line to stderr. It never raises, since it is also called while the interpreter shuts down."""
    with contextlib.suppress(OSError, ValueError, AttributeError):  # stderr is closed, or there is none
        sys.stderr.write(f"depalma: {text}\n")
        sys.stderr.flush()
