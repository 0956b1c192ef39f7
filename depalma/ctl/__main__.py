"""`depalmactl` as a process, also by `python -m depalma.ctl`."""

from __future__ import annotations

import gc
from typing import NoReturn

from depalma.ctl.main import main as run_command


def main() -> NoReturn:
    """Runs the command and exits with its code."""
    try:
        run_command()
    finally:
        gc.freeze()  # spares the interpreter a search for cycles among all modules while it shuts down


if __name__ == "__main__":
    main()
