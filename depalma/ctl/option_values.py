"""Option values: sizes, durations, times, arrays, variables. Each parser names what is allowed when it refuses."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Sequence
from math import isfinite, nan
from typing import TYPE_CHECKING, Any

import click

from depalma.model.machines import gpu_fractions
from depalma.model.text.quantities import parse_duration, parse_memory, parse_size

_ENV_NAME = r"^[A-Za-z_][A-Za-z0-9_]*$"
MAX_TASKS = 10_000_000
ALL = "all"

if TYPE_CHECKING:
    AnyType = click.ParamType[Any]
else:  # generic in the newest click only
    AnyType = click.ParamType


class Number(click.FloatRange):
    """A finite number in a range. It refuses the `nan` and `inf` that Python accepts, and says what is allowed."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            number = super().convert(value, param, ctx)
        except click.BadParameter:
            number = nan
        if not isfinite(number):
            self.fail(f"{str(value)!r} is not a number{_range(self)}", param, ctx)
        return number


class Seconds(Number):
    """A number of seconds in a range, or any other form of a duration."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and re.match(r"[0-9.]+[^0-9.eE]", value):
            value = DURATION.convert(value, param, ctx)
        return super().convert(value, param, ctx)


class Whole(click.IntRange):
    """A whole number in a range. A refusal says what is allowed."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return super().convert(value, param, ctx)
        except click.BadParameter:
            self.fail(f"{str(value)!r} is not a whole number,{_range(self)}", param, ctx)


def _range(limits: click.IntRange | click.FloatRange) -> str:
    """Describes the allowed range for an error message, such as ` 1 to 1000`."""
    if limits.max is not None:
        return f" {limits.min} to {limits.max}"
    if limits.min is None:
        return ""
    return f" above {limits.min}" if limits.min_open else f" {limits.min} or more"


def parse_gpus(text: str) -> float:
    """Parses a whole number of GPUs, or a fraction of one GPU. Errors: ValueError."""
    try:
        gpus = gpu_fractions.normal(float(text))
        gpu_fractions.parts_of(gpus)
    except ValueError:
        raise ValueError(f"{text!r} given; allowed: {gpu_fractions.ALLOWED}") from None
    return gpus


def parse_env(entries: Sequence[str]) -> dict[str, str]:
    """Returns the variables of `K=V` entries; a bare `K` takes its value from this process. Errors: ValueError."""
    variables = {}
    for entry in entries:
        name, equals, value = entry.partition("=")
        if not re.match(_ENV_NAME, name):
            raise ValueError(f"{name + (equals and '=...')!r} is not NAME=VALUE (a name has letters, digits and _)")
        if not equals:
            if name not in os.environ:
                raise ValueError(f"{name!r} has no value, and is not set in this environment")
            value = os.environ[name]
        variables[name] = value
    return variables


def parse_gang(_ctx: click.Context, _parameter: click.Parameter, text: str | None) -> int | None:
    """Parses the size of a gang.

    `all` becomes -1, which stands for all tasks of the job. Errors: click.BadParameter.
    """
    if text is None or text == ALL:
        return -1 if text else None
    if not text.isdecimal() or len(text) > 18 or not int(text):
        raise click.BadParameter(f"{text!r} is not a number of tasks, or all")
    return int(text)


def parse_counts(_ctx: click.Context, _parameter: click.Parameter, entries: Sequence[str]) -> dict[str, int]:
    """Returns the numbers of `NAME=N` entries. Errors: click.BadParameter."""
    counts = {}
    for entry in entries:
        name, _, number = entry.partition("=")
        if not name or not number.isdecimal() or len(number) > 18:
            raise click.BadParameter(f"{entry!r} is not NAME=NUMBER")
        counts[name] = int(number)
    return counts


class Parsed(AnyType):
    """A click type that calls a parsing function, and reports its ValueError as a usage error."""

    def __init__(self, name: str, parse: Callable[[str], Any]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not isinstance(value, str):
            return value
        try:
            return self._parse(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


SIZE = Parsed("size", parse_size)
MEMORY = Parsed("size", parse_memory)
DURATION = Parsed("duration", parse_duration)
GPUS = Parsed("gpus", parse_gpus)


def _moment(text: str) -> float:
    """Parses a time such as `03:00` or `+2h`, which is taken to lie ahead, into seconds since the epoch."""
    from depalma.model.text.times import parse_moment  # it imports datetime, and few calls name a time

    return parse_moment(text, time.time())


def _past(text: str) -> float:
    """Parses a time such as `03:00` or `2d` (ago), which is taken to lie in the past, into seconds since the epoch."""
    from depalma.model.text.times import parse_past

    return parse_past(text, time.time())


MOMENT = Parsed("time", _moment)
PAST = Parsed("time", _past)
