"""Starts `srun` or the step daemon, as the first argument says."""

from __future__ import annotations

import os
import sys


def _original_environment() -> dict[str, str]:
    """Returns the environment as this process got it.

    In the C locale, Python adds LC_CTYPE to `os.environ`, and tasks must not inherit that.
    """
    with open("/proc/self/environ", "rb") as file:
        entries = [os.fsdecode(entry).partition("=") for entry in file.read().split(b"\0")]
    return {name: value for name, equals, value in entries if name and equals}


def main() -> int:
    program, *arguments = sys.argv[1:]
    try:
        if program == "srun":
            from depalma.ctl.slurm.steps import srun

            return srun.main(arguments, _original_environment())
        from depalma.ctl.slurm.steps import daemon

        return daemon.main(_original_environment())
    except (ValueError, OSError) as error:
        sys.stderr.write(f"{program}: error: {error}\n")
        return 1


if __name__ == "__main__":
    sys.exit(main())
