"""A plugin of pytest that sets `timed_out` in the report of each failure. CI repeats no other kind of failure.

The kind is read from the exception, in the process that ran the test. Whatever is not listed here is a wrong result.
"""

from __future__ import annotations

import asyncio
import subprocess
import traceback
from collections.abc import Generator

import pytest

from chaos.waiting import TooLate


def is_timeout(error: BaseException) -> bool:
    """Returns whether a wait has timed out, and nothing else went wrong before that.

    After a failed assertion, the cleanup often waits in vain too. Its exception must not hide the first one.
    """
    earlier = _earlier(error)
    while isinstance(earlier, asyncio.CancelledError):  # asyncio ends a wait by cancelling it
        earlier = _earlier(earlier)
    return _ends_a_wait(error) and (earlier is None or is_timeout(earlier))


def _earlier(error: BaseException) -> BaseException | None:
    """Returns the exception that was being handled, even if `raise … from None` keeps it out of the traceback."""
    return error.__cause__ or error.__context__


def _ends_a_wait(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_timeout, error.exceptions))
    if isinstance(error, TooLate | TimeoutError | subprocess.TimeoutExpired):
        return True
    modules = [frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)]
    raised_by = modules[-1].partition(".")[0] if modules else ""
    if raised_by == "playwright":
        # Its `expect` waits for a condition, and raises an AssertionError when the time is over.
        return type(error).__name__ in ("TimeoutError", "AssertionError")
    # The time limit of a whole test ends the waits that have no deadline of their own. In an event loop it does not
    # show what the coroutines were doing, and one of them may be cleaning up after a failed assertion.
    is_in_event_loop = any(module.startswith("asyncio.") for module in modules)
    return isinstance(error, pytest.fail.Exception) and "pytest_timeout" in modules and not is_in_event_loop


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and call.excinfo is not None:
        report.timed_out = is_timeout(call.excinfo.value)
    return report
