"""Starts launcher.py. Python compiles a script at every start, but uses the cached bytecode of a module."""

import gc
import os
import sys

if __name__ == "__main__":
    gc.disable()  # This process soon becomes the task's program.
    # It is started isolated (-I -S), so the package is found above this file.
    sys.path.insert(0, os.path.abspath(f"{__file__}/../../../.."))
    from depalma.agent.images.launcher import main

    main(sys.argv[1:])
