"""Puts the options of a job together: `[tool.depalma]`, above it a script's directives, above them the command line."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Any

import click
from click.core import ParameterSource

from depalma.client.project.request import PROJECT_KEYS, find_settings
from depalma.ctl.command import PASS_THROUGH, command
from depalma.ctl.spec.flags import spec_options
from depalma.errors import ConfigError


@cache
def _parser() -> click.Command:
    """Returns a click command that only parses the options of `submit`, for directives and `[tool.depalma]`.

    It also knows `--wait` and the like, so that `parse_options` can refuse them with a better message.
    """

    @command("submit", context_settings=PASS_THROUGH, examples=())
    @spec_options("submit")
    @click.option("--wait", "--dry-run", "--like", "-f", "--file", "of_submit", is_flag=True)
    @click.argument("words", nargs=-1)
    def parser(**_: Any) -> None:
        """Is never run."""

    return parser


def parse_options(ctx: click.Context, arguments: Sequence[str]) -> dict[str, Any]:
    """Returns the options of a job that stand in these arguments. Errors: click.UsageError."""
    inner = _parser().make_context("submit", [*arguments, "--", "-"], parent=ctx.parent)
    params = inner.params
    if params.pop("words") != ("-",) or params["of_submit"]:
        raise click.UsageError("only options that describe the job")
    return {name: params[name] for name in params if inner.get_parameter_source(name) is ParameterSource.COMMANDLINE}


def combined(ctx: click.Context, *layers: Mapping[str, Any]) -> dict[str, Any]:
    """Returns all options of a command. A later layer wins, and the command line is the last.

    The values of an option that may be repeated add up, in the same order.
    """
    sources = ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT
    typed = {name: value for name, value in ctx.params.items() if ctx.get_parameter_source(name) in sources}
    repeatable = {parameter.name for parameter in ctx.command.params if parameter.multiple}
    options: dict[str, Any] = {}
    for layer in (*layers, typed):
        if layer.get("image") == "":
            options.pop("entrypoint", None)
        for name, value in layer.items():
            if name not in repeatable or name not in options:
                options[name] = value
            elif isinstance(value, dict):
                options[name] = options[name] | value
            else:
                options[name] = (*options[name], *value)
    return ctx.params | options


def defaults_of(ctx: click.Context) -> dict[str, Any]:
    """Returns the options in `[tool.depalma]` that a command has, but for those of the project itself.

    Errors: click.UsageError.
    """
    try:
        settings = find_settings()
    except ConfigError as error:
        raise click.UsageError(str(error), ctx) from error
    if settings is None:
        return {}
    flags = [flag for option in _parser().params if option.expose_value for flag in option.opts]
    known = [flag.removeprefix("--") for flag in flags if flag.startswith("--")]
    options: dict[str, Any] = {}
    for key, value in settings.table.items():
        if key in PROJECT_KEYS:
            continue
        name = key.replace("_", "-")
        try:
            if name not in known:
                from difflib import get_close_matches

                meant = "".join(f"; did you mean {near}?" for near in get_close_matches(name, known, n=1))
                raise click.UsageError(f"submit has no such option{meant}")
            options |= parse_options(ctx, list(_arguments(f"--{name}", value)))
        except click.UsageError as error:
            raise click.UsageError(f"{settings.file}: [tool.depalma] {key}: {error.format_message()}", ctx) from error
    return {name: value for name, value in options.items() if name in ctx.params}


def _arguments(flag: str, value: object) -> Iterator[str]:
    """Yields the command-line arguments that mean the same as a TOML value for this flag."""
    if isinstance(value, list):
        for one in value:
            yield from _arguments(flag, one)
    elif isinstance(value, dict):
        for name, one in value.items():
            yield f"{flag}={name}={str(one).lower() if isinstance(one, bool) else one}"
    elif value is True:
        yield flag
    elif value is not False:
        yield f"{flag}={value}"
