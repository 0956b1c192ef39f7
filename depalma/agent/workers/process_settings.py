"""Settings of a process that a task may change: how each is read, and how it is put back.

They are read after each task, so the readers are built-in functions wherever that is possible.
"""

from __future__ import annotations

import gc
import os
import resource
import signal
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from operator import attrgetter, call
from typing import Any, NamedTuple

_signal: Any = sys.modules["_signal"]  # `signal` turns each number into an enum, which takes ten times as long
_SIGNALS = sorted(_signal.valid_signals())
_TIMERS = (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)
_LIMITS = ("AS", "CORE", "CPU", "DATA", "FSIZE", "NOFILE", "NPROC", "STACK")
_STREAMS = ("stdin", "stdout", "stderr")
_MONITORING_TOOLS = range(6)


class Setting(NamedTuple):
    """One setting; without `write` it cannot be put back."""

    name: str
    read: Callable[[], Any]
    write: Callable[[Any], object] | None = None


class ProcessSettings:
    """The settings as every task is to find them."""

    def __init__(self) -> None:
        self._settings: list[Setting] = []
        self._readers: list[Callable[[], Any]] = []
        self._clean: list[Any] = []
        self._not_imported = dict(_OF_LIBRARIES)
        self._were_put_back = False  #: some task has changed one
        self._add(list(_of_the_kernel()))
        self._without_kernel = slice(len(self._settings), None)
        self._add(list(_of_the_interpreter()))
        self._add_libraries()

    def _add(self, settings: list[Setting]) -> None:
        self._clean += [setting.read() for setting in settings]
        self._settings += settings
        self._readers += [setting.read for setting in settings]

    def _add_libraries(self) -> None:
        """Begins to track the settings of the known libraries that have been imported since the last call."""
        for name in [name for name in self._not_imported if name in sys.modules]:
            with suppress(AttributeError):  # another version, or somebody's own module of that name
                self._add([Setting(f"the settings of {name}", *self._not_imported.pop(name)(sys.modules[name]))])

    def read(self) -> list[Any]:
        """Returns the values of all settings."""
        return list(map(call, self._readers))

    def differences(self, values: list[Any]) -> list[str]:
        """Returns the names of the settings whose values are not the clean ones."""
        return [self._settings[at].name for at, value in enumerate(values) if value != self._clean[at]]

    def accept_since(self, before: list[Any]) -> str | None:
        """Makes the settings that have changed since `before` part of the clean state.

        If a task had already changed one of them before, its clean value is unknown, and its name is returned.
        """
        changed_twice = None
        for at, (earlier, value) in enumerate(zip(before, self.read(), strict=False)):
            if value == earlier:
                continue
            if earlier == self._clean[at]:
                self._clean[at] = value
            else:
                changed_twice = self._settings[at].name
        self._add_libraries()
        return changed_twice

    def seem_clean(self) -> bool:
        """Guesses quickly that no setting has changed. The kernel's settings are slow to read, and are skipped.

        Once any task has changed a setting, the answer is always False.
        """
        if self._were_put_back:
            return False
        return list(map(call, self._readers[self._without_kernel])) == self._clean[self._without_kernel]

    def put_back(self) -> str | None:
        """Restores the clean settings. Returns the name of one that cannot be restored, or None."""
        values = self.read()
        if values == self._clean:
            return None
        self._were_put_back = True
        for setting, value, clean in zip(self._settings, values, self._clean, strict=True):
            if value != clean and setting.write is not None:
                with suppress(OSError, ValueError):  # It is read again below.
                    setting.write(clean)
        del values, value  # A stream that the task has made closes the one below it when it is freed.
        return next(iter(self.differences(self.read())), None)


def _of_the_kernel() -> Iterator[Setting]:
    for timer in _TIMERS:
        yield Setting("a timer", partial(signal.getitimer, timer), partial(_stop_timer, timer))
    yield Setting("signal handlers", lambda: tuple(map(_signal.getsignal, _SIGNALS)), _set_handlers)
    # This has no `write`, since unblocking could deliver a pending signal.
    yield Setting("blocked signals", partial(_signal.pthread_sigmask, int(signal.SIG_BLOCK), ()))
    yield Setting("the umask", _umask, os.umask)
    yield Setting("the CPU affinity", partial(os.sched_getaffinity, 0), partial(os.sched_setaffinity, 0))
    yield Setting("the niceness", partial(os.getpriority, os.PRIO_PROCESS, 0))
    for name in _LIMITS:
        limit = getattr(resource, f"RLIMIT_{name}")
        yield Setting(f"RLIMIT_{name}", partial(resource.getrlimit, limit), partial(resource.setrlimit, limit))


def _of_the_interpreter() -> Iterator[Setting]:
    yield Setting("standard input", lambda: os.fstat(0).st_ino)
    yield Setting("the standard streams", partial(attrgetter(*_STREAMS), sys), _set_streams)
    modes = attrgetter("closed", "encoding", "errors", "line_buffering")
    for name in _STREAMS:
        yield Setting(f"sys.{name}", partial(modes, getattr(sys, name)))
    yield Setting("sys.path", lambda: sys.path[:], partial(_set_list, "path"))
    yield Setting("sys.argv", lambda: sys.argv[:], partial(_set_list, "argv"))
    yield Setting("import hooks", lambda: [*sys.meta_path, *sys.path_hooks])
    yield Setting("the recursion limit", sys.getrecursionlimit, sys.setrecursionlimit)
    yield Setting("the switch interval", sys.getswitchinterval, sys.setswitchinterval)
    yield Setting("the limit of digits", sys.get_int_max_str_digits, sys.set_int_max_str_digits)
    yield Setting("the trace function", sys.gettrace, sys.settrace)
    yield Setting("the profile function", sys.getprofile, sys.setprofile)
    if sys.version_info >= (3, 12):  # cProfile, coverage and debuggers register here
        yield Setting("the tools of sys.monitoring", lambda: list(map(sys.monitoring.get_tool, _MONITORING_TOOLS)))
    yield Setting("garbage collection", gc.isenabled, lambda on: gc.enable() if on else gc.disable())
    yield Setting("thresholds of garbage collection", gc.get_threshold, lambda clean: gc.set_threshold(*clean))
    yield Setting("the filters of warnings", lambda: warnings.filters[:], _set_filters)


def _stop_timer(timer: int, _: object) -> None:
    signal.setitimer(timer, 0)


def _set_handlers(handlers: tuple[Any, ...]) -> None:
    signal.set_wakeup_fd(-1)  # of an event loop that was not closed
    for number, handler in zip(_SIGNALS, handlers, strict=True):
        if handler is not None and _signal.getsignal(number) != handler:
            signal.signal(number, handler)


def _umask() -> int:
    """Returns the umask, which can only be read by setting it."""
    mask = os.umask(0o022)
    if mask != 0o022:
        os.umask(mask)
    return mask


def _set_streams(streams: tuple[Any, ...]) -> None:
    for name, stream in zip(_STREAMS, streams, strict=True):
        with suppress(OSError, ValueError, AttributeError):
            getattr(sys, name).flush()
        setattr(sys, name, stream)


def _set_list(name: str, items: list[str]) -> None:
    getattr(sys, name)[:] = items


def _set_filters(filters: list[Any]) -> None:
    warnings.resetwarnings()
    vars(warnings)["filters"] += filters


def _logging(logging: Any) -> tuple[Any, ...]:
    """Returns the functions that read the configuration of `logging`, and restore that of its root logger."""
    root, loggers = logging.root, logging.root.manager.loggerDict

    def read() -> object:
        configured = [
            (each, each.level, each.disabled, each.propagate, *each.handlers)
            for each in (root, *loggers.values())
            if type(each) is not logging.PlaceHolder
            and (each.level or each.handlers or each.disabled or not each.propagate)
        ]
        return root.manager.disable, configured

    def write(clean: tuple[int, list[tuple[Any, ...]]]) -> None:
        # Only what `basicConfig` does: a library that has set up its own logger remembers that.
        _, level, _, _, *root.handlers = clean[1][0]
        root.setLevel(level)
        logging.disable(clean[0])

    return read, write


def _decimal(decimal: Any) -> tuple[Any, ...]:
    """Returns the function that reads the `decimal` context. It is not restored, so a change ends the worker."""
    numbers = attrgetter("prec", "rounding", "Emin", "Emax", "capitals", "clamp")
    return (lambda: (numbers(context := decimal.getcontext()), context.traps.copy()),)


def _numpy(numpy: Any) -> tuple[Any, ...]:
    """Returns the functions that read and restore NumPy's error handling and print options."""

    def write(clean: tuple[dict[str, Any], dict[str, Any]]) -> None:
        numpy.seterr(**clean[0])
        numpy.set_printoptions(**clean[1])

    return lambda: (numpy.geterr(), numpy.get_printoptions()), write


def _attribute(owner: object, name: str) -> tuple[Any, ...]:
    return partial(getattr, owner, name), partial(setattr, owner, name)


#: By module: what returns `read` and `write` of its settings, once it is imported.
_OF_LIBRARIES: dict[str, Callable[[Any], tuple[Any, ...]]] = {
    "socket": lambda socket: (socket.getdefaulttimeout, socket.setdefaulttimeout),
    "locale": lambda locale: (partial(locale.setlocale, locale.LC_ALL),) * 2,
    "tempfile": lambda tempfile: _attribute(tempfile, "tempdir"),
    "multiprocessing.context": lambda context: _attribute(context._default_context, "_actual_context"),
    "asyncio.events": lambda events: _attribute(events, "_event_loop_policy"),
    "tracemalloc": lambda tracemalloc: (tracemalloc.is_tracing, lambda _: tracemalloc.stop()),
    "threading": lambda threading: (lambda: (threading.gettrace(), threading.getprofile()),),
    "logging": _logging,
    "decimal": _decimal,
    "numpy": _numpy,
    "sklearn": lambda sklearn: (sklearn.get_config, lambda clean: sklearn.set_config(**clean)),
    "matplotlib.pyplot": lambda pyplot: (pyplot.get_fignums, lambda _: pyplot.close("all")),
}
