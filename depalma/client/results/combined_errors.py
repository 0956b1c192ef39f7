"""Makes the error of a task both a `JobFailed` and an instance of the class that its function raised."""

from __future__ import annotations

import abc
import functools
import sys
from collections.abc import Callable
from typing import Any

from depalma.client.results.remote_errors import is_remote_traceback, remote_exception
from depalma.errors import JobFailed
from depalma.shipping import exception_parts, results
from depalma.shipping.rebuilding import Applied, if_loaded


class CombinedFailure(JobFailed):
    """The base of these errors. The message is that of the `JobFailed`; `args` and attributes are the remote ones."""

    _plain: JobFailed

    # The remote class may be a frozen dataclass, but Python has to set the traceback.
    __setattr__ = BaseException.__setattr__

    def __init_subclass__(cls) -> None:
        """Hides the remote class's `__init_subclass__`, which might enter the combined class into a registry."""

    def __str__(self) -> str:
        return str(self._plain)

    def __repr__(self) -> str:
        return repr(self._plain)

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        """Pickles the error as its message and its cause, from which the receiver builds the combined class again."""
        # The combined class has no name to import. A process without the client gets a plain JobFailed.
        assert self._plain.__cause__ is not None
        cause = results.dump_error(self._plain.__cause__, sys.maxsize)
        return Applied(if_loaded(_unpickler), cause, JobFailed), (str(self),)


def combined(failure: JobFailed) -> JobFailed:
    """Returns a copy of a `JobFailed` that is also an instance of the remote exception's class, so that `except`
    catches it by either.

    Where that is not possible, it returns the failure unchanged.
    """
    raised = failure.__cause__
    while isinstance(raised, CombinedFailure):  # the task has let the failure of a nested task pass
        raised = raised._plain.__cause__
    if raised is None or not _may_combine(type(raised)):
        return failure
    try:
        error = _copy_as(_combined_class(type(raised)), raised)  # type: ignore[arg-type]
    except Exception:  # the class allows no subclasses, or its attributes cannot be copied
        return failure
    error._plain = failure
    error.__cause__ = failure.__cause__
    if failure.code:
        vars(error)["code"] = failure.code
    return error


def _may_combine(kind: type[BaseException]) -> bool:
    """Returns whether it is safe for the error of a task to be an instance of this remote exception class."""
    # SystemExit, StopIteration and their like would silently end the caller's program or loop.
    if not issubclass(kind, Exception) or issubclass(kind, StopIteration | StopAsyncIteration):
        return False
    # The `JobTimeout` of a nested task must not pass for a timeout of this one.
    return kind.__module__ != JobFailed.__module__


@functools.lru_cache(maxsize=256)
def _combined_class(kind: type[BaseException]) -> type:
    """Returns a class named `JobFailed` that derives from both `CombinedFailure` and the remote class."""
    namespace: dict[str, Any] = {"__module__": JobFailed.__module__}
    for base in reversed(kind.__mro__):
        if "code" in vars(base):  # Otherwise the empty `code` of JobFailed would hide the remote class's.
            namespace["code"] = vars(base)["code"]
    # Not by calling the metaclass, which may have a registry too.
    creator: Any = abc.ABCMeta if isinstance(kind, abc.ABCMeta) else type
    made: type = creator.__new__(type(kind), JobFailed.__name__, (CombinedFailure, kind), namespace)
    return made


def _copy_as(kind: type, raised: BaseException) -> CombinedFailure:
    """Returns an instance of the combined class with the arguments and attributes of the remote exception."""
    arguments, attributes = exception_parts.contents_of(raised)
    if isinstance(raised, BaseExceptionGroup):
        arguments = (*arguments, raised.exceptions)
    # The remote traceback stays with the cause alone, or Python would print it twice.
    if notes := [note for note in attributes.pop("__notes__", ()) if not is_remote_traceback(note)]:
        attributes["__notes__"] = notes
    error = exception_parts.from_contents(kind, arguments, attributes)
    assert isinstance(error, CombinedFailure)
    return error


def _unpickler(cause: bytes, plain_class: type[JobFailed]) -> Callable[[str], JobFailed]:
    """Returns the function that rebuilds a pickled `CombinedFailure` from its message and the bytes of its cause."""

    def rebuild(message: str) -> JobFailed:
        failure = plain_class(message)
        failure.__cause__ = remote_exception(cause, "its host", "")
        return combined(failure)

    return rebuild
