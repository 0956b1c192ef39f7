"""The error of a task is both a `JobFailed` and an instance of the class that its function raised."""

from __future__ import annotations

import copy
import dataclasses
import json
import pickle
import subprocess
import traceback
import urllib.error
from typing import Any

import pytest

from depalma import JobFailed, JobTimeout
from depalma.client.results.task_outcome import error_of, original_error
from depalma.model.protocols.results import TaskResult
from depalma.shipping import results


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    limit: int


class Registered(Exception):
    code = 7
    subclasses: list[type] = []  # noqa: RUF012

    def __init_subclass__(cls) -> None:
        Registered.subclasses.append(cls)


def failure_of(raised: BaseException) -> Any:
    return error_of(1, TaskResult(0, "failed", host="h1", error="Traceback\nlast"), results.dump_error(raised, 10**6))


@pytest.mark.parametrize(
    ("raised", "attribute"),
    [
        (Exception("plain"), "args"),
        (KeyError("price"), "args"),
        (FileNotFoundError(2, "No such file", "a.csv"), "filename"),
        (TimeoutError("slow"), "args"),
        (ImportError("gone", name="module"), "name"),
        (SyntaxError("bad", ("a.py", 3, 1, "x y")), "lineno"),
        (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"), "object"),
        (json.JSONDecodeError("bad", "[1,", 3), "pos"),
        (subprocess.CalledProcessError(3, ["false"]), "returncode"),
        (urllib.error.URLError("refused"), "reason"),
        (ExceptionGroup("several", [KeyError(1)]), "message"),
        (Frozen(3), "limit"),
        (Registered(), "code"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_the_error_has_both_classes_also_as_a_copy(raised: Exception, attribute: str) -> None:
    failure = failure_of(raised)
    for error in (failure, copy.copy(failure), pickle.loads(pickle.dumps(failure))):
        assert isinstance(error, JobFailed)
        assert isinstance(error, type(raised))
        assert getattr(error, attribute) == getattr(raised, attribute)
        assert str(error).startswith("task 1.0 on h1 failed: ")
        assert type(error.__cause__) is type(raised)
    assert "".join(traceback.format_exception(failure)).count("On h1:") == 1
    assert Registered.subclasses == []


@pytest.mark.parametrize("raised", [SystemExit(0), KeyboardInterrupt(), StopIteration(), JobTimeout()], ids=repr)
def test_an_exception_that_would_mislead_the_caller_is_only_the_cause(raised: BaseException) -> None:
    error = failure_of(raised)
    assert (type(error), type(error.__cause__)) == (JobFailed, type(raised))


def test_an_executor_raises_exactly_the_remote_class() -> None:
    error = original_error(failure_of(KeyError("price")))
    assert (type(error), type(error.__cause__)) == (KeyError, JobFailed)
