"""Finds mistakes with options at the call that makes them, where the cluster would find them later or not at all."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any

from depalma.client import functions
from depalma.client.functions import Function
from depalma.client.project.request import request_of
from depalma.client.submission import specs
from depalma.client.submission.job_fields import bad_option
from depalma.client.submission.specs import FunctionOptions
from depalma.model.attempts.pilots import option_needing_log
from depalma.model.jobs import OPTIONS, JobSpec
from depalma.shipping.stored_value import StoredValue

_KEYWORDS = frozenset(FunctionOptions.__annotations__)
_KINDS: dict[str, tuple[tuple[type, ...], str]] = {
    "int": ((int,), "a whole number"),
    "float": ((int, float), "a number"),
    "bool": ((bool,), "True or False"),
    "str": ((str,), "a text"),
}
_MAY_BE_NEGATIVE = {name for name, one in OPTIONS.items() if one.default == -1 or (one.range and one.range[0] < 0)}


def of_executor(options: FunctionOptions, max_workers: int | None) -> FunctionOptions:
    """Checks the options of an executor, and returns them as options of its job. Errors: TypeError, ValueError.

    The job is submitted only later, where a mistake would be hard to trace. The keywords of the standard library's
    executors are translated.
    """
    given: Any = dict(options)
    if prefix := given.pop("thread_name_prefix", None):
        given.setdefault("name", prefix)
    if (most := given.pop("max_tasks_per_child", None)) is not None:
        if not isinstance(most, int) or most < 1:
            raise bad_option("max_tasks_per_child", most, "a whole number from 1 on")
        if most == 1:
            given["isolate"] = True
    given = specs.with_absolute_paths(
        given, ("max_workers", "initializer", "initargs", "max_tasks_per_child", "in_scratch")
    )
    if given.get("hosts"):
        raise ValueError("hosts: given for an executor; use client.map(function, [item], hosts=N), with N results")
    request_of(**specs.project_options(given))
    for name, value in given.items():
        if value is not None:
            _check(name, value)
    if max_workers is not None:
        if not hasattr(max_workers, "__index__") or max_workers <= 0:
            raise ValueError(f"max_workers must be greater than 0, and a whole number; {max_workers!r} given")
        given["max_running"] = min(int(max_workers), given.get("max_running") or int(max_workers))
    checked: FunctionOptions = given
    return checked


def is_durable_for_library(options: Mapping[str, Any]) -> bool:
    """Returns whether the calls of joblib or Dask are written to the log: only if their options ask for that.

    Nobody can come back for such a call, since only the running library knows what it was for.
    """
    if options.get("durable") is not None:
        return bool(options["durable"])
    given = {name: value for name, value in options.items() if name != "durable"}
    return bool(option_needing_log(JobSpec(kind="function", **specs.function_fields(given))))


def _check(name: str, value: Any) -> None:
    """Refuses a value that does not fit the option's annotation, if that is a plain type, or is wrongly negative."""
    annotation = FunctionOptions.__annotations__[name].__forward_arg__
    if annotation not in _KINDS:
        return
    kinds, allowed = _KINDS[annotation]
    if not isinstance(value, kinds) or (isinstance(value, bool) and bool not in kinds):
        raise bad_option(name, value, allowed)
    if isinstance(value, int | float) and not value >= 0 and name not in _MAY_BE_NEGATIVE:
        raise bad_option(name, value, f"{allowed} that is not negative")


def of_call(fn: Function, keywords: Mapping[str, object]) -> None:
    """Refuses `submit(f(x))` and `submit(f, x, cpus=2)`. Errors: TypeError."""
    if isinstance(fn, str):
        return
    if not callable(fn) and not isinstance(fn, StoredValue):
        raise TypeError(f"a function is needed, not {type(fn).__name__}: write submit(f, x), not submit(f(x))")
    if not keywords or _KEYWORDS.isdisjoint(keywords):
        return
    try:
        parameters = inspect.signature(fn, follow_wrapped=False).parameters
    except (TypeError, ValueError):  # The function has no signature to inspect.
        return
    if any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters.values()):
        return
    for name in keywords:
        if name in _KEYWORDS and name not in parameters:
            raise TypeError(
                f"{functions.display_name(fn)}() takes no {name!r}, and submit passes all keywords to the function; "
                f"for the option: client.executor({name}=…).submit(…)"
            )
