"""What the jobs of a `DepalmaCluster` take over from the calling program, as the processes of Dask's own cluster do."""

from __future__ import annotations

import base64
import inspect
import logging
import os
import pickle
import sys
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

import cloudpickle
import dask.config

from depalma.integrations import dask_processes
from depalma.shipping import import_scan, installed
from depalma.shipping.pickling import Nested, Packed

log = logging.getLogger("depalma.integrations.dask")

#: The variables of a job have 128 KiB together.
_SETTINGS_BYTES = 64 << 10
_UNSET = object()
Settings = dict[tuple[str, ...], Any]


def changed_settings() -> Settings:
    """Returns the values of `dask.config` that are not Dask's defaults. For the others, a host's own files hold."""
    return dict(_changes(dask.config.config, dask.config.merge(*dask.config.defaults), ()))


def _changes(now: Mapping[str, Any], defaults: object, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yields the path and value of each nested setting that differs from its default."""
    section = defaults if isinstance(defaults, dict) else {}
    for key, value in list(now.items()):
        default = section.get(dask_processes.spelled_as_in(section, key), _UNSET)
        if isinstance(value, dict) and value:
            yield from _changes(value, default, (*path, key))
        elif type(value) is not type(default) or repr(value) != repr(default):  # An array has no plain `!=`.
            yield (*path, key), value


def packed_settings() -> str:
    """Returns `changed_settings` as the text of an environment variable, and warns of each setting that has to be left
    out.
    """
    pickles, room = {}, _SETTINGS_BYTES
    for path, value in changed_settings().items():
        try:
            data = zlib.compress(cloudpickle.dumps(value))
        except Exception as error:  # pickling runs user code
            log.warning("Dask's setting %s is not passed on, as it cannot be pickled: %s", dotted(path), error)
            continue
        pickles[path] = data
    while len(packed := zlib.compress(pickle.dumps(pickles))) > room:
        largest = max(pickles, key=lambda path: len(pickles[path]))
        log.warning("Dask's setting %s is not passed on, as the settings exceed %d bytes", dotted(largest), room)
        del pickles[largest]
    return base64.b64encode(packed).decode()


def dotted(path: tuple[str, ...]) -> str:
    """Returns the name of a setting as Dask writes it."""
    return ".".join(map(str, path))


def nanny_variables() -> dict[str, str]:
    """Returns the variables that a nanny on this machine would set, such as `OMP_NUM_THREADS`.

    They are sent with the job, because a nanny on a host would keep the agent's value.
    """
    wanted = dask.config.get("distributed.nanny.pre-spawn-environ", {})
    return {name: os.environ.get(name, str(value)) for name, value in wanted.items() if value is not None}


def job_function(worker_options: Mapping[str, Any]) -> Callable[[dict[str, Any]], None]:
    """Returns the function that the jobs of scheduler and workers call.

    It carries the source of `dask_processes`, so that both ends are of one release, whatever the host has.
    """
    brought = inspect.getsource(dask_processes), _OwnModules(_preloaded_modules(worker_options))

    def main(options: dict[str, Any]) -> None:  # A local function is pickled by value.
        import os
        import sys
        import tempfile

        # The process that a nanny starts has to import it too, so it needs a file.
        with tempfile.TemporaryDirectory(prefix=".dask-", dir=os.environ["DEPALMA_SCRATCH"]) as directory:
            with open(f"{directory}/depalma_dask.py", "w", encoding="utf-8") as file:
                file.write(brought[0])
            sys.path.append(directory)
            __import__("depalma_dask").main(options)

    return main


class _OwnModules(Nested):
    """A value that makes the user's modules part of a job: those imported so far, and those that are named.

    Dask pickles its tasks itself, and refers to their modules by name.
    """

    def __init__(self, preloads: list[str]) -> None:
        names = {*sys.modules.copy(), *_imports_of_script(), *preloads} - {"__main__", "__mp_main__"}
        packed = Packed(pickle.dumps(None))
        packed.modules = frozenset(filter(installed.may_be_own, names))
        self.data = packed


def _imports_of_script() -> set[str]:
    """Returns the modules that the script's source imports, including imports that have not run yet."""
    main = sys.modules["__main__"]
    with suppress(OSError, AttributeError, TypeError), open(main.__file__ or "", errors="replace") as file:
        return import_scan.in_source(file.read(), main.__package__ or "")
    return set()


def _preloaded_modules(worker_options: Mapping[str, Any]) -> list[str]:
    """Returns the preloads that are names of modules, and not files, addresses or source text."""
    given = [dask.config.get(f"distributed.{part}.preload", None) for part in ("scheduler", "nanny", "worker")]
    lists = [[each] if isinstance(each, str) else each or [] for each in (*given, worker_options.get("preload"))]
    names = [name for each in lists for name in each if isinstance(name, str) and not name.endswith(".py")]
    return [name for name in names if all(part.isidentifier() for part in name.split("."))]
