"""Runs a stored call in its caller's process, which is a new worker for that long (docs/adr/0089)."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, chdir, contextmanager, suppress
from contextvars import ContextVar
from importlib.util import module_from_spec
from typing import Any, NamedTuple

from depalma.model.software.function_names import find
from depalma.shipping import (
    bundle_imports,
    coroutines,
    loaded_functions,
    loading,
    main_module,
    preparation,
    rebuilding,
    results,
    script,
    script_classes,
    source_lines,
    source_results,
)

#: The modules in whose variables a worker remembers its calls.
_WITH_STATE = (
    loaded_functions, loading, main_module, preparation, rebuilding, script, script_classes, source_lines,
    source_results,
)  # fmt: skip
_one_at_a_time = threading.RLock()


class Call(NamedTuple):
    """A downloaded call."""

    bundles: Sequence[str]  #: their unpacked directories
    function: str | bytes  #: the name or the pickle of the job's function
    argument: bytes
    sources: bytes  #: the table of `source_results.py`
    directory: str
    variables: Mapping[str, str | None]  #: None removes one


def run(task: str, root: str, call: Call) -> Any:
    """Calls a task's function, and returns a copy of its value as a result gives it. Errors: what the call raises.

    `root` has the attachments as an agent's directory does.
    """
    bundles, function, argument, sources, directory, variables = call

    def job_function() -> Any:
        return find(function) if isinstance(function, str) else loaded_functions.function_of(function, task)

    # `when_back` ends last, when the classes and modules are the caller's again.
    with (
        _one_at_a_time,
        ExitStack() as when_back,
        chdir(directory),
        _as_new_worker(variables),
        _sent_modules(bundles),
        _without_event_loop(),
    ):
        source_lines.replayed_task = task
        loading.enter(root, ())
        source_results.begin_task(sources)
        script.begin_task(job_function)
        try:
            own, args, kwargs = script.load(argument) if argument else (None, (), {})
            called = job_function() if own is None else find(own) if isinstance(own, str) else own
            result = b"".join(results.dump_pieces(coroutines.completed(called(*args, **kwargs))))
        except Exception as error:
            when_back.callback(_give_own_class, error)
            raise
    return results.load_value(result)


def _give_own_class(error: Exception) -> None:
    """Gives an exception the caller's class in place of its copy, if there is one, so that `except` catches it."""
    kind = type(error)
    own: Any = sys.modules.get(kind.__module__)
    for name in kind.__qualname__.split("."):
        own = getattr(own, name, None)
    if "cloudpickle" in sys.modules:  # An inner class has no name to go by.
        own = script_classes.tracked(script_classes.id_of(kind) or "") or own
    if isinstance(own, type) and issubclass(own, Exception):
        with suppress(TypeError):  # The class is built in, or its instances have another layout by now.
            BaseException.__setattr__(error, "__class__", own)


@contextmanager
def _as_new_worker(variables: Mapping[str, str | None]) -> Iterator[None]:
    """Gives the process these variables, an empty script and classes of its own, and then restores what it had."""
    sys.modules.setdefault("__mp_main__", sys.modules["__main__"])  # as `multiprocessing` does, maybe in the call
    with ExitStack() as restore:
        for module in _WITH_STATE:
            restore.enter_context(_replaced(vars(module), _first_state(module)))
        restore.enter_context(_replaced(sys.modules, {name: sys.modules[name] for name in ("__main__", "__mp_main__")}))
        main_module.install()
        restore.callback(script_classes.copies.reset, script_classes.copies.set({}))
        restore.callback(_set_variables, {name: os.environ.get(name) for name in variables})
        _set_variables(variables)
        yield


def _set_variables(variables: Mapping[str, str | None]) -> None:
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


def _first_state(module: Any) -> dict[str, Any]:
    """Returns the variables of a module as its import leaves them. A list of them here would soon be out of date."""
    module.__spec__.loader.exec_module(anew := module_from_spec(module.__spec__))
    return {
        name: value
        for name, value in dict(vars(anew)).items()
        if name.islower() and not name.startswith("__") and not isinstance(value, ContextVar)
        if name in anew.__annotations__ or isinstance(value, dict | list | str | bytes | bool)
    }


@contextmanager
def _sent_modules(bundles: Sequence[str]) -> Iterator[None]:
    """Has imports find the modules that were sent, and then the caller's own again."""

    def forget_shipped() -> None:
        for name in filter(loading.is_shipped, list(sys.modules)):
            del sys.modules[name]

    own = sys.modules.copy()
    with _replaced(vars(sys), {name: list(getattr(sys, name)) for name in ("path", "meta_path", "path_hooks")}):
        try:
            loading.bundles.extend(map(bundle_imports.install, reversed(bundles)))
            forget_shipped()  # also the namespace packages above them, whose attributes are the caller's modules
            yield
        finally:
            forget_shipped()
            sys.modules.update({name: module for name, module in own.items() if loading.is_shipped(name)})
            sys.path_importer_cache.clear()


@contextmanager
def _without_event_loop() -> Iterator[None]:
    """Sets aside the loop that runs in this thread, as in a notebook, since the call may start one of its own."""
    with ExitStack() as restore:
        if (loop := asyncio._get_running_loop()) is not None:
            if (task := asyncio.current_task()) is not None:
                asyncio._leave_task(loop, task)
                restore.callback(asyncio._enter_task, loop, task)
            asyncio._set_running_loop(None)
            restore.callback(asyncio._set_running_loop, loop)
        yield


@contextmanager
def _replaced(namespace: dict[str, Any], values: dict[str, Any]) -> Iterator[None]:
    """Assigns values to names, and then gives them their former ones."""
    former = {name: namespace[name] for name in values}
    namespace.update(values)
    try:
        yield
    finally:
        namespace.update(former)
