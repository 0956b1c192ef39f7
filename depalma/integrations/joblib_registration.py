"""Makes `backend="depalma"` known to joblib, whichever of the two is imported first.

joblib has no entry point for backends, and importing it takes longer than a whole `depalmactl` command.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType

_MODULE = "joblib.parallel"


def install() -> None:
    """Registers the backend now if joblib is loaded, else when it is."""
    if _MODULE in sys.modules:
        __import__(_MODULE)  # waits for another thread that is still importing it
        _register(sys.modules[_MODULE])
    else:
        sys.meta_path.insert(0, _Finder())


def _register(parallel: ModuleType) -> None:
    parallel.register_parallel_backend("depalma", _backend)


def _backend(**options: Any) -> object:
    """Creates the backend when joblib asks for it. The import is late because that module imports joblib itself."""
    from depalma.integrations.joblib_backend import DepalmaBackend

    return DepalmaBackend(**options)


class _Finder:
    """Lets the other finders find joblib, and wraps the loader that they name."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Finds `joblib.parallel` by the other import finders, and wraps its loader to register the backend."""
        if name != _MODULE:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, target)):
                spec.loader = _Loader(spec.loader)  # type: ignore[assignment]
                return spec
        return None


class _Loader:
    """A loader that registers the backend once the module has run."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        """Runs the module `joblib.parallel` by its real loader, and then registers Depalma's backend with it."""
        self._loader.exec_module(module)
        _register(module)
