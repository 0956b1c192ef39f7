"""Makes `backend="depalma"` known to joblib, whichever of the two is imported first.

joblib has no entry point for backends, and importing it takes longer than a whole `depalmactl` command.
"""

from __future__ import annotations

from typing import Any

from depalma.common.after_import import after_import


def install() -> None:
    """Registers the backend now if joblib is loaded, else when it is."""
    after_import("joblib.parallel", lambda parallel: parallel.register_parallel_backend("depalma", _backend))


def _backend(**options: Any) -> object:
    """Creates the backend when joblib asks for it. The import is late because that module imports joblib itself."""
    from depalma.integrations.joblib_backend import DepalmaBackend

    return DepalmaBackend(**options)
