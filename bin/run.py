#!/usr/bin/env python3
"""Runs a master, an agent or depalmactl from a checkout, without installing anything but the dependencies.

    bin/run.py master --config lab.yaml --id m1
    bin/run.py agent --config lab.yaml --name h1
    bin/run.py ctl jobs

Uses the checkout's .venv. Where there is none, the Python that runs it; if this lacks the dependencies, .venv is made.
"""

from __future__ import annotations

import sys
from importlib import import_module
from pathlib import Path

import environment

PROGRAMS = {"master": "depalma.master.daemon", "agent": "depalma.remote", "ctl": "depalma.ctl.__main__"}


def main() -> int:
    """Runs the program named by the first argument. Returns its exit code; 2 for a wrong call."""
    if len(sys.argv) < 2 or sys.argv[1] not in PROGRAMS:
        print(f"usage: {Path(sys.argv[0]).name} {{{'|'.join(PROGRAMS)}}} [options]", file=sys.stderr)
        return 2
    environment.settle()
    program = sys.argv.pop(1)
    sys.argv[0] = f"depalma-{program}" if program != "ctl" else "depalmactl"
    return int(import_module(PROGRAMS[program]).main() or 0)


if __name__ == "__main__":
    sys.exit(main())
