"""`depalmactl` as a process, also by `python -m depalma.ctl`."""

from __future__ import annotations

import atexit
import gc
import os
import sys
import threading
from contextlib import suppress
from typing import NoReturn

from depalma.ctl.main import main as run_command


def main() -> NoReturn:
    """Runs the command and ends the process, if possible without taking all modules apart first (5 ms)."""
    try:
        run_command()
    except SystemExit as end:
        if isinstance(end.code, int) and not _has_work_at_exit():
            with suppress(OSError, ValueError):  # the interpreter tries again, and says what is wrong
                sys.stdout.flush()
                sys.stderr.flush()
                os._exit(end.code)
        gc.freeze()  # no search for cycles at exit
        raise


def _has_work_at_exit() -> bool:
    has_handlers = not hasattr(atexit, "_ncallbacks") or atexit._ncallbacks()
    others = set(threading.enumerate()) - {threading.main_thread()}
    return bool(has_handlers) or not all(thread.daemon for thread in others)


if __name__ == "__main__":
    main()
