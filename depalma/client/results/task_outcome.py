"""Turns the result of a task into a value, or into an exception that says what happened."""

from __future__ import annotations

from typing import Any

from depalma.client.results.combined_errors import CombinedFailure, combined
from depalma.client.results.remote_errors import remote_exception
from depalma.errors import (
    DepalmaError,
    HostMismatch,
    JobCancelled,
    JobFailed,
    JobLost,
    JobTimeout,
    RemoteError,
    TaskPruned,
)
from depalma.model.protocols.results import TaskResult
from depalma.model.task_states import CUT_SHORT_STATES, STATES, states_of
from depalma.shipping import results
from depalma.shipping.exception_parts import add_note, message_of, name_of, set_field
from depalma.shipping.results import Data


def value_of(job: int, result: TaskResult, data: Data | None) -> Any:
    """Returns what the function returned (`data` is its pickle), the exit code of a command.

    Errors: JobFailed and its kin, the remote exception as cause with the remote traceback in a note.
    """
    if result.state == "succeeded":
        return _loaded(job, result, data) if data else result.exit_code
    raise error_of(job, result, data)


def _loaded(job: int, result: TaskResult, data: Data) -> Any:
    """Unpickles a function's value.

    If that fails, the error says whether the host's Python or its packages are the likely cause.
    """
    try:
        return results.load_value(data)
    except Exception as error:  # unpickling runs user code
        python = results.details_of(data).get("python", results.PYTHON)
        what = f"the result of task {job}.{result.task} on {result.host} cannot be unpickled here"
        if isinstance(error, HostMismatch):  # It names the class and the remedy.
            raise HostMismatch(f"{what}, since it is of another Python: {error}") from error
        if python != results.PYTHON:
            raise HostMismatch(
                f"{what} ({name_of(error)}: {error}): that host ran Python {python}, this program Python "
                f"{results.PYTHON}. Define the classes that it has, and install the packages of that host"
            ) from error
        add_note(error, f"{what}: install the same packages as on that host, or return built-in types")
        raise


def error_of(job: int, result: TaskResult, data: Data | None) -> DepalmaError:
    """Returns the exception for a task that did not succeed. `data` is the pickle of what its function raised.

    A task that was cancelled because a task that it depends on has failed gets the exception of that task.
    """
    if result.cause is not None:
        first_cause = error_of(*result.cause, data)
        add_note(first_cause.__cause__ or first_cause, f"Task {job}.{result.task} did not run: it {result.error}.")
        return first_cause
    where = f"task {job}.{result.task}" + (f" on {result.host}" if result.host else "")
    if result.attempt > 1:
        where += f", attempt {result.attempt}"
    message = result.error.strip()
    if result.state in states_of("withdrawn"):
        why = f": it {message}" if result.has_lacked_result else ""
        return JobCancelled(f"{where} {STATES[result.state].verb}{why}")
    if result.state in CUT_SHORT_STATES:
        return TaskPruned(f"{where} {STATES[result.state].verb}, so it has no result ({message})")
    if result.state == "lost":
        return JobLost(f"{where} was lost: {message or 'its host was lost and it may not run twice'}")
    if result.state == "timed_out":
        late = JobTimeout(f"{where} {message or 'ran longer than its limit'}")
        late.code = "time_limit"
        return late
    if result.error_code == "host_mismatch":
        return HostMismatch(f"{where}: {message}. Run the program with the hosts' version, or add a host with yours")
    error = _failed(where, message, result, data)
    python = results.details_of(data or b"").get("python", results.PYTHON)
    if python != results.PYTHON:
        error.args = (f"{error} (the host runs Python {python}, this program Python {results.PYTHON})",)
    return combined(error)


def _failed(where: str, message: str, result: TaskResult, data: Data | None) -> JobFailed:
    """Returns the `JobFailed` of a task, with the remote exception as its cause and the remote traceback as a note."""
    if result.signal:
        how = f"was ended by signal {result.signal}"
    elif result.exit_code:
        how = f"ended with exit code {result.exit_code}"
    else:
        how = "failed"
    host = result.host or "its host"
    cause = remote_exception(data, host, message) if data else None
    if cause is None:
        summary = result.exception or (message.splitlines()[-1] if message else "")
    elif isinstance(cause, RemoteError):
        summary = str(cause)  # begins with the name of the class that it stands for
    else:
        summary = f"{name_of(cause)}: {message_of(cause)}".removesuffix(": ")
    error = JobFailed(f"{where} {how}: {summary}" if summary else f"{where} {how}")
    error.code = result.error_code
    error.__cause__ = cause
    if "\n" in message:
        add_note(error if cause is None else cause, f"On {host}:\n{message}")
    return error


def pool_error(error: DepalmaError, result: TaskResult) -> BaseException:
    """Returns what a pool of processes would raise: the function's exception, or BrokenProcessPool for a death."""
    if type(error) is not JobFailed or error.__cause__ is not None or not (result.signal or result.exit_code):
        return original_error(error)
    from depalma.client.results.broken_pool import BrokenProcessPool

    broken = BrokenProcessPool(*error.args)
    vars(broken).update(vars(error))  # its code and notes
    return broken


def original_error(error: DepalmaError) -> BaseException:
    """Returns the exception that the function raised, if there is one, with JobFailed at the end of its causes.

    This is what an executor of the standard library raises.
    """
    if isinstance(error, CombinedFailure):
        error = error._plain
    raised = error.__cause__
    if not isinstance(error, JobFailed) or raised is None:
        return error
    error.__cause__ = None
    last, seen = raised, {id(raised)}
    while last.__cause__ is not None and id(last.__cause__) not in seen:
        last = last.__cause__
        seen.add(id(last))
    set_field(last, "__cause__", error)
    return raised
