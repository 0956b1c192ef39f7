"""How functions, arguments and results are sent: pickles that only workers and the submitter load.

The bytes of one task are the pickle of `(function or None, arguments, keyword arguments)`; None stands for the job's
own function.
"""

from __future__ import annotations

import os
import pickle
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Any

from depalma.model.software.function_names import find, name_of
from depalma.shipping import initializer, loaded_functions, pickling, repeatable, results
from depalma.shipping.large_data import REPEATED_BYTES
from depalma.shipping.pickling import PROTOCOL, Dump, Nested, Packed

if TYPE_CHECKING:
    from depalma.shipping.user_code import UserCode, Version

_NO_MODULES = frozenset[str]()
_SCALARS = frozenset({int, float, bool, str, type(None)})
Function = Callable[..., Any] | str
#: The positional and the keyword arguments of a call.
Arguments = tuple[tuple[object, ...], dict[str, object]]


def python_version() -> str:
    """Returns the Python version that pickled functions need on the host, like `3.11`."""
    return results.PYTHON


def dumps(value: object, name: str = "the function", *, stored: bool = False, reuse: bool = False) -> bytes:
    """Returns the pickle of any value. Errors: those of pickling, with the part of `name` that is to blame."""
    try:
        if reuse:
            return _repeatably(lambda into: pickling.dumps(value, into=into))
        return _for_later_calls(value, stored=True) if stored else pickling.dumps(value)
    except Exception as error:
        _explain(error, {name: value})
        raise


def pack_call(
    function: object,
    arguments: tuple[object, ...],
    keywords: dict[str, object],
    pickled_function: bytes = b"",
    *,
    reuse: bool = False,
) -> bytes:
    """Returns the bytes of one task. Errors: those of pickling, with the argument that is to blame.

    `pickled_function` is given if the function was pickled on its own: it may want more of the arguments' classes.
    """
    # A lone scalar has only one pickle, and so needs no fingerprint. But a call carries its function's future keys.
    is_repeatable = not reuse or (len(arguments) == 1 and not getattr(pickled_function, "future_keys", None))
    may_be_plain = function is None and not keywords and is_repeatable
    if may_be_plain and _SCALARS.issuperset(map(type, arguments)):
        data = pickle.dumps((None, arguments, keywords), PROTOCOL)
        if len(data) < REPEATED_BYTES:
            return data
    pack = partial(pickling.dumps_call, function, arguments, keywords, getattr(pickled_function, "extras", None))
    try:
        return _repeatably(pack, pickled_function) if reuse else pack()
    except Exception as error:
        named = {f"args[{position}]": value for position, value in enumerate(arguments)}
        _explain(error, {"the function": function, **named, **keywords})
        raise


class ItemOfJob:
    """The base of what a job gives a map as items. These have the same pickle, and differ only as its `futures`."""


def pack_calls(calls: Iterable[Arguments], pickled_function: bytes = b"", *, reuse: bool = False) -> list[bytes]:
    """Returns the bytes of the tasks of one job. The rest is as in `pack_call`."""
    calls = iter(calls)
    packed = []
    for arguments, keywords in islice(calls, 1):
        packed.append(pack_call(None, arguments, keywords, pickled_function, reuse=reuse))
        if arguments and not reuse and all(isinstance(one, ItemOfJob) for one in arguments):
            packed += [_with_futures(packed[0], tasks) for tasks, _ in calls]  # Pickling each takes 40 times as long.
    return packed + [pack_call(None, args, kwargs, pickled_function, reuse=reuse) for args, kwargs in calls]


def _with_futures(call: bytes, futures: tuple[object, ...]) -> Packed:
    copy = Packed(call)
    vars(copy).update(vars(call), futures=futures)
    return copy


def _for_later_calls(value: object, *, stored: bool = False) -> bytes:
    """Returns the pickle of a value that later calls contain, whether they have `reuse` or not."""
    from depalma.shipping import fingerprints

    return fingerprints.with_fingerprint(lambda into: pickling.dumps(value, stored=stored, into=into), if_cheap=True)


def _repeatably(pack: Callable[[type[Dump]], bytes], pickled_function: bytes = b"") -> bytes:
    """Returns the pickle that `pack` makes, in the form for a job with `reuse`. A call gives its `pickled_function`."""
    from depalma.shipping import fingerprints  # Most programs do without it.

    keys = dict(getattr(pickled_function, "future_keys", None) or {})
    token = repeatable.future_keys.set(keys)
    try:
        pickled = fingerprints.with_fingerprint(pack)
    finally:
        repeatable.future_keys.reset(token)
    if keys:
        pickled = pickling.as_packed(pickled)
        pickled.future_keys = keys
    return pickled


def one_call_each(*iterables: Any, strict: bool = True) -> Iterator[Arguments]:
    """Yields the arguments of the calls of a map. Errors: with `strict`, ValueError if the lengths differ."""
    # A job gives references to its tasks, for which no results have to come here.
    iterators = [
        iter(one._as_items(at) if hasattr(type(one), "_as_items") else one) for at, one in enumerate(iterables)
    ]
    ended: list[int] = []  # The ValueError of a strict `zip` could not be told from one that an iterable raises.

    def note_end(place: int) -> Iterator[object]:
        ended.append(place)
        yield from ()

    for arguments in zip(*(chain(one, note_end(place)) for place, one in enumerate(iterators)), strict=False):
        yield arguments, {}
    if strict and (ended[0] > 0 or any(list(islice(one, 1)) for one in iterators[1:])):
        raise ValueError(
            f"map: iterable {ended[0] + 1} is shorter than another; "
            "give iterables of one length, or strict=False to stop at the shortest"
        )


def _explain(error: Exception, values: dict[str, object]) -> None:
    """Adds to a pickling error which part of `values` cannot be pickled.

    The error keeps its class, because programs catch it by that.
    """
    from depalma.shipping.unpicklable import culprit, refuses

    name = next((name for name, value in values.items() if refuses(pickling.dumps, value)), None)
    if name is None:
        return
    part = culprit(name, values[name], pickling.dumps)
    advice = "create it inside the function, or pass plain data in its place"
    if part.belongs_to_code:
        advice = "create it inside the function, or move it to a module, together with the code that uses it"
    text = f"{part}, which cannot be sent to another process: {advice}"
    if error.args == (str(error),):
        error.args = (f"{error}; {text}",)
    else:
        error.add_note(text)


def code_of(pickles: Sequence[bytes]) -> Version | None:
    """Returns the current version of the user's own modules that these pickles need; None if they need none."""
    found = {one.modules for one in pickles if isinstance(one, Packed) and one.modules}
    return _user_code(frozenset[str]().union(*found)).for_calls(pickles).version() if found else None


def _user_code(modules: frozenset[str]) -> UserCode:
    from depalma.shipping.user_code import user_code  # not for workers, nor for most commands

    return user_code(modules)


def with_code(pickled: bytes, code: Version | None) -> bytes:
    """Returns the pickle of a call or function, marked with the version of the user's own modules that it needs."""
    if code is None:
        return pickled
    packed = pickling.as_packed(pickled)
    packed.code = code
    return packed


class ExecutorCode:
    """The user code of an executor's calls.

    Each call also gets the modules that earlier calls needed, so that all can share workers.
    """

    def __init__(self) -> None:
        self._code: UserCode | None = None
        self._function = b""

    @property
    def modules(self) -> frozenset[str]:
        """The user's modules that the calls so far have referred to."""
        return _NO_MODULES if self._code is None else self._code.modules

    def add_to(self, call: bytes, function: bytes) -> bytes:
        """Returns the pickled call with the current version of the user's own modules attached.

        The modules are remembered, and later calls get them too, so that all calls can share workers. `function` is the
        pickle of the job's own function.
        """
        code = self._code
        for pickled in (call, function):
            if isinstance(pickled, Packed) and pickled.modules:
                known = _NO_MODULES if code is None else code.modules
                if not pickled.modules <= known:
                    code = _user_code(pickled.modules | known)
        if code is None:
            return call
        # The job's function is searched for names of modules only once.
        unsearched = (call,) if function is self._function else (call, function)
        code = code.for_calls(unsearched)
        self._code = code
        self._function = function
        return with_code(call, code.version())


def display_name(function: Function) -> str:
    """Returns the function's name for humans."""
    if isinstance(function, str):
        return function.rpartition(":")[2]
    return str(getattr(function, "__qualname__", None) or type(function).__name__)


class Reference:
    """A function of the synced code, as a value: calling it looks it up and calls it."""

    def __init__(self, name: str) -> None:
        self.name = name_of(name)

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        return find(self.name)(*arguments, **keywords)

    def __reduce__(self) -> tuple[type[Reference], tuple[str]]:
        return Reference, (self.name,)


class Snapshot(Nested):
    """A callable as it was when it was pickled. Each task loads its own copy."""

    def __init__(self, data: bytes) -> None:
        self.data = data


class Pickled(Snapshot):
    """A function as bytes, which is loaded once for each job and worker."""

    _step = "shared_function"

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        """Loads the function, or takes it from the worker's cache for this job, and calls it."""
        return loaded_functions.function_of(self.data, os.environ.get("DEPALMA_JOB_ID"))(*arguments, **keywords)

    def _opener(self) -> Callable[[bytes], Any]:
        """Returns what the worker makes of the bytes: a `Pickled` again, which loads the function at its call."""
        return Pickled


class _Unopened(Snapshot):
    """A pickle that arrives as plain bytes, since shipping/initializer.py decides when it is loaded."""

    def _opener(self) -> Callable[[bytes], Any]:
        return bytes


class Initializer(Snapshot):
    """An executor's initializer with its arguments, pickled once. Errors: TypeError, those of pickling."""

    def __init__(self, function: Callable[..., object], arguments: Iterable[Any]) -> None:
        if not callable(function):
            raise TypeError(f"initializer must be a callable; {function!r} given")
        arguments = tuple(arguments)
        try:
            self.data = _for_later_calls((function, arguments))
        except Exception as error:
            _explain(error, {"initializer": function, "initargs": arguments})
            raise

    def _opener(self) -> Callable[[bytes], Any]:
        return initializer.run_once

    def before(self, function: Function) -> Callable[..., Any]:
        """Returns what a task calls to run the function after this initializer."""
        called = Reference(function) if isinstance(function, str) else function
        setup: Any = self  # It runs when it is unpickled.
        return partial(initializer.call, setup, called)


class BatchInitializer(Initializer):
    """The initializer of joblib's `Parallel`, whose batches have the globals of their caller, as with loky."""

    def before(self, function: Function) -> Callable[..., Any]:
        """Returns what a task calls to load and run a batch after this initializer."""
        pickles: Any = _Unopened(self.data), _Unopened(dumps(function))
        return partial(initializer.call_apart, *pickles)
