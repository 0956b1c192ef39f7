"""Makes the options of commands from the table of options (model/jobs.py), and reads their values back."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import click

from depalma.ctl.option_values import (
    ALL,
    DURATION,
    GPUS,
    MEMORY,
    MOMENT,
    SIZE,
    Number,
    Parsed,
    Whole,
    parse_counts,
    parse_gang,
)
from depalma.model.attempts.signals import parse_signal_option
from depalma.model.jobs import EXIT_CODES, OPTIONS
from depalma.model.options import GROUPS, Option
from depalma.model.submission import mail
from depalma.model.submission.arrays import MAX_HOSTS, Array, parse_array
from depalma.model.text.id_lists import parse_ids
from depalma.model.text.quantities import parse_duration, parse_size_range

#: A job as other options name it: by its id, or by `last` or a name, which have a letter.
JOB = r"[1-9][0-9]{0,17}|(?=[^:]*[^\W\d_])[^:]+"
_WITH_FLAGS = [option for option in OPTIONS.values() if option.usage]
#: How the help of every command that submits is divided.
OPTION_GROUPS = {title: [one.flags[0] for one in _WITH_FLAGS if one.group == name] for name, title in GROUPS.items()}
OPTION_GROUPS[GROUPS["common"]] += ["--wait", "--like", "--dry-run", "--tty", "--detach", "--pass-stdin"]
OPTION_GROUPS[GROUPS["when"]] += ["--file", "--param"]
#: What `-h` says of an option. Each text has to fit one line beside the longest flag.
_SHORT_TEXTS = {
    "--project": "Run in a snapshot of DIR, with its packages.",
    "--with": "Install this package too.",
    "--cpus": "CPUs for each task (default: 1).",
    "--memory": "Memory for each task, such as 500M or 2G.",
    "--gpus": "GPUs for each task.",
    "--timeout": "The time limit of each task, such as 15m or 2d.",
    "--idle": "End the job when it has been unused for this long.",
    "--data": "Read a data set that `data add` has stored.",
    "--input": "Bring a local file, or the files of job:42.",
    "--after": "Start when this job has succeeded.",
    "--output": "Keep these files. `result` fetches them.",
    "--checkpoint": "Keep DIR across attempts, or go on from job N's.",
    "--array": "Run a task for each index, such as 0-99.",
    "--max-running": "Run at most N tasks at once.",
    "--retries": "Run a failed task again up to N times.",
    "--priority": "Jobs with a higher number start first.",
    "--on-host": "Run only on this host.",
    "--port": "Give a server a free port, as {port}.",
    "--share": "Let this user, or `all`, reach the job's ports.",
    "--readers": "Let these users, or `all`, read the job.",
    "--name": "A name that works in place of the job's id.",
    "--like": "Repeat it, changed by the other options.",
    "--wait": "Wait for the job and exit with its code.",
    "--print": "Wait, and print the output of each task.",
    "--detach": "Run CMD in the background, for `attach`.",
    "--zone": "The time zone, like Europe/Berlin (default: UTC).",
    "--overlap": "If the last job still runs: `run` or `skip`.",
}
_NEW_TIME_LIMIT = "The new time limit, such as 2d. +1h adds an hour."


class ExtraSeconds(float):
    """A duration that was written with a plus, and is to be added to a job's time limit."""


def main_spec_options(*further: str) -> dict[str, str]:
    """Returns the options that `-h` shows for a command that submits: the usual ones, and these flags."""
    return {flag: _SHORT_TEXTS[flag] for flag in ("--project", "--cpus", "--memory", "--gpus", "--timeout", *further)}


def main_change_options(*further: str) -> dict[str, str]:
    """Returns the options that `-h` shows for `set` or `retry`: the usual ones, and these flags."""
    flags = "--memory", "--gpus", "--priority", "--max-running", "--retries", "--on-host", *further
    return {"--timeout": _NEW_TIME_LIMIT, "--cpus": OPTIONS["cpus"].help} | {flag: _SHORT_TEXTS[flag] for flag in flags}


def spec_options[F: Callable[..., Any]](command: str) -> Callable[[F], F]:
    """Returns the decorator that gives a command its options of a job."""

    def settings_of(option: Option) -> dict[str, Any]:
        # A schedule reads what it cannot have, so that it can say why it refuses it.
        return _settings(option) | {"hidden": command == "cron" and not option.scheduled}

    return _decorator((option for option in _WITH_FLAGS if command not in option.not_in), settings_of)


def change_options[F: Callable[..., Any]]() -> Callable[[F], F]:
    """Returns the decorator for `set` and `retry`. Their help names no defaults, since what is not given stays."""

    def settings_of(option: Option) -> dict[str, Any]:
        settings = _settings(option._replace(unset=""))
        if option.keyword == "timeout_s":
            settings |= {"type": Parsed("duration", _new_time_limit), "help": _NEW_TIME_LIMIT}
        return settings

    return _decorator((option for option in _WITH_FLAGS if option.changeable), settings_of)


def given_values(parameters: Mapping[str, Any]) -> dict[str, Any]:
    """Returns those options of a job that were given, by their keywords."""
    values = {}
    for option in _WITH_FLAGS:
        value = parameters.get(_parameter_name(option))
        if value is not False and value not in (None, (), {}):
            values[option.keyword] = not option.default if option.kind == "switch" else value
    return values


def _parameter_name(option: Option) -> str:
    """Returns the name of an option in `ctx.params`. A switch that turns a true default off gets the prefix `not_`."""
    return f"not_{option.keyword}" if option.default is True else option.keyword


def _decorator[F: Callable[..., Any]](
    options: Iterable[Option], settings_of: Callable[[Option], dict[str, Any]]
) -> Callable[[F], F]:
    """Returns a decorator that adds these job options to a subcommand, each with click's keywords from `settings_of`.

    They are added in reverse, as stacked decorators would be, so that the help lists them in their order.
    """

    def decorate(function: F) -> F:
        for option in reversed(list(options)):
            function = click.option(*option.flags, _parameter_name(option), **settings_of(option))(function)
        return function

    return decorate


def _settings(option: Option) -> dict[str, Any]:
    """Returns the keywords of `click.option` for an option of the table."""
    text = f"{option.help.removesuffix('.')} (default: {option.unset})." if option.unset else option.help
    if option.kind == "switch":
        return {"help": text, "is_flag": True}
    settings = {"help": text, "metavar": option.usage.split()[-1], "type": _type_of(option)}
    if option.kind in ("texts", "wholes", "counts"):
        settings |= {"help": f"{text} May be repeated.", "multiple": True}
    if option.kind == "counts":
        settings["callback"] = parse_counts
    if option.keyword == "gang":  # Its value may be left out.
        settings |= {"type": None, "is_flag": False, "flag_value": ALL, "callback": parse_gang}
    return settings


def _type_of(option: Option) -> Any:
    """Returns the click type that parses a job option: its own if it has one, else that of its kind; None for text."""
    if option.keyword in _TYPES_BY_KEYWORD:
        return _TYPES_BY_KEYWORD[option.keyword]
    if option.kind in ("whole", "wholes"):  # Too high a number is left to the masters, whose limits may differ.
        return Whole(int(option.range[0]) if option.range else 0)
    return {"number": Number(0), "size": SIZE, "duration": DURATION, "moment": MOMENT}.get(str(option.kind))


def _new_time_limit(text: str) -> float:
    """Reads a duration. With a leading plus it is `ExtraSeconds`, to be added to the job's limit."""
    return ExtraSeconds(parse_duration(text[1:])) if text.startswith("+") else parse_duration(text)


def _array(text: str) -> Array:
    """Parses `--array`, such as `0-99%10`. Unlike Slurm's notation, it refuses a limit of `%0`."""
    array = parse_array(text)
    if "%" in text and not array.max_running:
        raise ValueError(f"{text!r}: the number of tasks at once, after the %, must be at least 1")
    return array


def _dependencies(text: str) -> list[tuple[str, str]]:
    """Reads `42`, `42:fail` or `last:any` as jobs, each with the way in which it has to end."""
    jobs, _, when = text.strip().rpartition(":")
    if ":" in jobs or when not in ("ok", "fail", "any"):  # Otherwise the end holds for the whole list: `3,4:any`.
        jobs, when = text, "ok"
    matches = [re.fullmatch(f"({JOB})(?::(ok|fail|any))?", entry) for entry in parse_ids(jobs)]
    if not all(matches):
        raise ValueError(f"{text!r} is not a job and its end (such as 42, 42:ok, 42:fail, last:any)")
    return [(match[1], match[2] or when) for match in matches if match]


def _alternative(text: str) -> dict[str, Any]:
    """Reads `cpus=16,memory=8G,tape=1` as an entry of the Python option `alternatives`. Unknown names are resources."""
    found: dict[str, Any] = {}
    resources: dict[str, int] = {}
    for word in text.split(","):
        name, _, value = (part.strip() for part in word.partition("="))
        keyword = name.replace("-", "_")
        if not name or not value:
            names = "cpus, memory, gpus, gpu-memory, gpu-model, or a resource of hosts"
            raise ValueError(f"{text!r} given; allowed: NAME=VALUE with commas between: {names}")
        if keyword in found or name in resources:
            raise ValueError(f"{text!r} says {name} twice")
        if keyword in _ALTERNATIVE_TYPES:
            try:
                found[keyword] = _ALTERNATIVE_TYPES[keyword](value)
            except click.BadParameter as error:
                raise ValueError(f"{name}: {error.message}") from error
        elif value.isascii() and value.isdecimal():
            resources[name] = int(value)
        else:
            raise ValueError(f"{name}: {value!r} is not a number")
    return found | {"resources": resources} if resources else found


def _mail_types(text: str) -> str:
    """Checks that each event of `--mail-type` is known, and returns the text unchanged. Errors: ValueError."""
    mail.checked_types([text])
    return text


AFTER, ALTERNATIVE = Parsed("after", _dependencies), Parsed("alternative", _alternative)
_CPUS = Number(0, min_open=True)
_ALTERNATIVE_TYPES: dict[str, Any] = {
    "cpus": _CPUS,
    "memory": MEMORY,
    "gpus": GPUS,
    "gpu_memory": MEMORY,
    "gpu_model": str,
}
#: The options that are read otherwise than the rest of their kind.
_TYPES_BY_KEYWORD = {
    "after": AFTER, "after_each": AFTER, "alternatives": ALTERNATIVE, "cpus": _CPUS, "gpus": GPUS, "priority": int,
    "checkpoint_exit_code": Whole(*EXIT_CODES), "retry_exit_codes": Whole(*EXIT_CODES), "hosts": Whole(1, MAX_HOSTS),
    "array": Parsed("array", _array),
    "mail_type": Parsed("events", _mail_types),
    "mail_user": Parsed("addresses", lambda text: ",".join(mail.recipients_of(text))),
    "memory": Parsed("size", parse_size_range), "gpu_memory": MEMORY,
    "signal": Parsed("signal", parse_signal_option),
}  # fmt: skip
