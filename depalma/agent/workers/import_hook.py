"""Tells a worker when an import begins and ends, by a finder on `sys.meta_path` that wraps the module's loader."""

from __future__ import annotations

import sys
from _thread import get_ident
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import module_from_spec
from types import ModuleType
from typing import Any


class ImportHook:
    """Runs each outermost import of this thread inside `around(name)`.

    What another thread imports cannot be told from what the task does meanwhile. Such an import, like one that
    bypasses this finder, counts as a change of `sys.modules`: that costs a new worker and leaks nothing.
    """

    def __init__(self, around: Callable[[str], AbstractContextManager[None]]) -> None:
        self._around = around
        self._thread = get_ident()
        self._is_importing = False
        self._go_first()

    def _go_first(self) -> None:
        sys.meta_path[:] = [self, *(finder for finder in sys.meta_path if finder is not self)]

    def _is_outermost(self) -> bool:
        return not self._is_importing and get_ident() == self._thread

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Returns what the other finders find, with its loader wrapped."""
        is_reload = target is not None
        if is_reload or not self._is_outermost():
            return None
        for finder in sys.meta_path:
            if finder is self or not hasattr(finder, "find_spec"):
                continue
            spec = finder.find_spec(name, path, target)
            if spec is None:
                continue
            if spec.loader is None or hasattr(spec.loader, "exec_module"):
                spec.loader = _WrappedLoader(self, spec.loader)  # type: ignore[assignment]
            return spec
        return None

    @contextmanager
    def importing(self, name: str) -> Iterator[None]:
        """Marks a block in which code of this module runs."""
        if not self._is_outermost():
            yield
            return
        self._is_importing = True
        try:
            with self._around(name):
                yield
                self._go_first()  # The module may have installed a finder of its own.
        finally:
            self._is_importing = False


class _WrappedLoader:
    """Stands in for a loader until its module runs. The module itself sees only the real one."""

    def __init__(self, hook: ImportHook, loader: Any) -> None:
        self._hook = hook
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        # `object.__getattribute__` avoids an endless recursion in a copy that has no attributes yet.
        return getattr(object.__getattribute__(self, "_loader"), name)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """Lets `isinstance` tell the caller of `find_spec` the kind of the real loader."""
        return type(self._loader)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Creates the module with the real loader in its spec, and then puts this wrapper back for `exec_module`."""
        wrapper, spec.loader = spec.loader, self._loader
        try:
            if isinstance(self._loader, SourceFileLoader):
                return module_from_spec(spec)
            with self._hook.importing(spec.name):  # An extension module already runs when it is created.
                return module_from_spec(spec)
        finally:
            self._loader = spec.loader  # A namespace package has had none until now.
            spec.loader = wrapper

    def exec_module(self, module: ModuleType) -> None:
        """Runs the module's code with the real loader, inside the hook that tells the worker of the import."""
        spec = getattr(module, "__spec__", None)
        if spec is not None and spec.loader is self:
            spec.loader = self._loader
        with self._hook.importing(getattr(spec, "name", "")):
            self._loader.exec_module(module)
