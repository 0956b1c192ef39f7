"""Tells the environment variables that this program has set from those that it has inherited.

Only the former travel with calls, since a login's variables hold keys (ADR 0074). `import depalma` imports this module.
"""

from __future__ import annotations

import os

#: In a worker, all that it has inherited or that Depalma has set. Empty in any other process.
given_to_worker: dict[bytes, bytes] = {}
_AT_IMPORT = dict(os.environ)


def inherited() -> dict[str, str]:
    """Returns the variables that the program has not set itself.

    Only Linux tells with which ones a process has started. Elsewhere, those at the import of Depalma stand for them.
    """
    if given_to_worker:
        return {os.fsdecode(name): os.fsdecode(value) for name, value in given_to_worker.copy().items()}
    try:
        with open("/proc/self/environ", "rb") as file:
            *entries, rest = os.fsdecode(file.read()).split("\0")
    except OSError:
        return _AT_IMPORT
    if rest or not all("=" in entry for entry in entries):  # `setproctitle` has overwritten them.
        return _AT_IMPORT
    # If a name occurs twice, `os.environ` has its first value.
    return {name: value for name, _, value in (entry.partition("=") for entry in reversed(entries))}


def changes() -> tuple[dict[str, str], tuple[str, ...]]:
    """Returns the variables for calls that the program has set or changed, and the names of those it has deleted."""
    before, now = inherited(), os.environ.copy()
    own = {name: value for name, value in now.items() if before.get(name) != value and _travels(name, value)}
    return own, tuple(sorted(name for name in before.keys() - now.keys() if _travels(name, None)))


def _travels(name: str, value: str | None) -> bool:
    """Returns whether a change means the same on a host. `value` is None for a deletion."""
    if name.endswith("_VISIBLE_DEVICES"):  # Numbers name this machine's GPUs, and a task has those that it was given.
        return value in ("", "-1")
    if name == "MPLBACKEND" and "matplotlib_inline" in (value or ""):  # Jupyter sets it, to draw into its notebook.
        return False
    # Depalma's own configure the client, and may hold its token. The seed of hashes counts only at the program's start.
    return bool(name) and not name.startswith("DEPALMA_") and name != "PYTHONHASHSEED"
