"""`depalmactl` as a process, also by `python -m depalma.ctl`."""

from __future__ import annotations

import gc
from typing import NoReturn

from depalma.ctl.main import main as run_command


def main() -> NoReturn:
    """Runs the subcommand and exits with its code."""
    try:
        run_command()
    finally:
        gc.freeze()  # This saves a garbage collection over all modules while the interpreter shuts down.


if __name__ == "__main__":
    main()
