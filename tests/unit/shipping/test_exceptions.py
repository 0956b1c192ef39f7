"""Exceptions and results on their way from a worker to the client."""

from __future__ import annotations

import dataclasses
import json
import pickle
import subprocess
import sys
import threading
import types
import urllib.error
from importlib import metadata
from typing import Any

import pytest

from depalma import HostMismatch, JobFailed, RemoteError
from depalma.client.results.task_outcome import error_of, original_error, value_of
from depalma.model.protocols.results import TaskResult
from depalma.shipping import results

FAILED = TaskResult(0, "failed", error="Traceback\nlast line", host="h1")
LIMIT = 1 << 20


def arrived(error: BaseException) -> Any:
    return original_error(error_of(1, FAILED, results.dump_error(error, LIMIT)))


class Quota(Exception):
    def __init__(self, user: str, *, limit: int = 0) -> None:
        super().__init__(f"{user} is over {limit}")
        self.user, self.limit = user, limit


class NoTable(FileNotFoundError):
    __slots__ = ("table",)

    def __init__(self, table: str) -> None:
        super().__init__(2, "no table", f"{table}.csv")
        self.table = table


class BadConfig(json.JSONDecodeError):
    def __init__(self) -> None:
        super().__init__("bad", "{\n}", 2)


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    code: int


@pytest.mark.parametrize(
    ("error", "attributes"),
    [
        (Quota("ann", limit=3), "user limit"),
        (NoTable("t"), "table errno filename"),
        (BadConfig(), "lineno"),
        (Frozen(code=4), "code"),
        (json.JSONDecodeError("bad", "{\n}", 2), "lineno pos"),
        (subprocess.CalledProcessError(returncode=3, cmd=["x"], output=b"o"), "returncode output"),
        (urllib.error.ContentTooShortError("short", ("f", None)), "content reason"),
        (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"), "object start"),
        (SyntaxError("bad", ("f.py", 1, 2, "x")), "lineno text"),
        (OSError(18, "link", "a", None, "b"), "filename2"),
        (AttributeError("no x", name="x"), "name"),
        (SystemExit(3), "code"),
        (StopIteration([1]), "value"),
        (ValueError("long\n" * 30_000), ""),
    ],
    ids=lambda value: type(value).__name__,
)
def test_an_exception_arrives_as_it_was(error: BaseException, attributes: str) -> None:
    here = arrived(error)
    assert (type(here), str(here), here.args) == (type(error), str(error), error.args)
    assert all(getattr(here, name) == getattr(error, name) for name in attributes.split())
    assert here.__notes__ == ["On h1:\nTraceback\nlast line"]
    assert isinstance(here.__cause__, JobFailed)
    assert str(here.__cause__).endswith(str(error))


def test_notes_causes_contexts_and_groups_arrive_also_in_a_circle() -> None:
    group = ExceptionGroup("both", [Quota("ann"), KeyError("k")])
    group.add_note("in row 3")
    group.__cause__ = NoTable("t")
    group.__cause__.__context__ = group
    here = arrived(group)
    assert [type(one) for one in here.exceptions] == [Quota, KeyError]
    assert (here.message, here.__notes__[0], here.__cause__.table) == ("both", "in row 3", "t")
    assert here.__cause__.__context__ is here
    assert isinstance(here.__cause__.__cause__, JobFailed)


def test_a_part_that_cannot_travel_arrives_as_text() -> None:
    lock = threading.Lock()
    assert arrived(ValueError("held", lock)).args == ("held", repr(lock))


@pytest.fixture
def of_the_host(monkeypatch: pytest.MonkeyPatch) -> Any:
    """A class that is gone after `monkeypatch.undo()`."""
    module = types.ModuleType("only_there")
    exec("class Odd(Exception): pass", vars(module))
    monkeypatch.setitem(sys.modules, "only_there", module)
    return module.Odd


def test_a_class_that_is_not_here_is_named(of_the_host: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    data = results.dump_error(of_the_host("two\nlines"), LIMIT)
    monkeypatch.undo()
    here = error_of(1, FAILED, data).__cause__
    assert isinstance(here, RemoteError)
    assert (here.type_name, here.message, str(here)) == ("only_there.Odd", "two\nlines", "only_there.Odd: two\nlines")


def test_an_exception_that_is_too_large_is_named() -> None:
    assert arrived(ValueError("x" * LIMIT)).type_name == "ValueError"


def test_other_programs_read_a_plain_pickle() -> None:
    assert pickle.loads(results.dump_error(KeyError("k"), LIMIT)).args == ("k",)
    assert pickle.loads(b"".join(results.dump_pieces(range(3)))) == range(3)


def test_a_missing_module_names_package_host_and_command() -> None:
    here = arrived(ModuleNotFoundError("No module named 'yaml'", name="yaml"))
    assert (type(here), here.name) == (ModuleNotFoundError, "yaml")
    assert str(here).startswith("No module named 'yaml' on h1. ")
    assert 'Client(project=".")' in str(here)
    assert f'packages=["pyyaml=={metadata.version("pyyaml")}"]' in str(here).lower()


def test_what_another_python_made_names_both_versions(of_the_host: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(results, "PYTHON", "3.9")
    fine, unreadable = (b"".join(results.dump_pieces(value)) for value in (range(3), of_the_host()))
    raised = results.dump_error(ModuleNotFoundError("No module named 'pathlib._local'", name="pathlib._local"), LIMIT)
    monkeypatch.undo()
    both = f"Python 3.9, this program Python {results.PYTHON}"

    assert value_of(1, TaskResult(0, "succeeded"), fine) == range(3)
    with pytest.raises(HostMismatch, match=both):
        value_of(1, TaskResult(0, "succeeded"), unreadable)
    assert both in str(error_of(1, FAILED, raised))


def test_a_result_that_cannot_go_says_why() -> None:
    with pytest.raises(RuntimeError, match=r"result\['rows'\] is a generator: return plain data"):
        b"".join(results.dump_pieces({"rows": (n for n in "a")}))
