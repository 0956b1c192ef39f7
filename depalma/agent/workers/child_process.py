"""Makes a worker look to `multiprocessing` like the child of a pool, since programs guard their main part by that."""

from __future__ import annotations

import os
from importlib import import_module
from typing import Any


def import_ahead() -> Any:
    """Imports `multiprocessing.process`. That notes which module is `__main__`, so the worker's must be in place."""
    return import_module("multiprocessing.process")


def become_child() -> None:
    """Gives this process a name of its own, and a parent that lives as long as it does."""
    process = import_ahead()
    # Initializers name their files after the process. The name ends in no number that could be taken for a GPU's.
    process.current_process().name = f"DepalmaProcess-x{os.urandom(6).hex()}"
    if process.parent_process() is None:
        never_ready = os.eventfd(0)
        process._parent_process = process._ParentProcess("MainProcess", os.getppid(), never_ready)
