"""What scripts type: programs, commands, options, and what `depalmactl` says that a script's first lines may have."""

from __future__ import annotations

import argparse
import contextlib
import io
import re
import sys
from collections.abc import Iterator, Sequence
from importlib.metadata import entry_points
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from unittest.mock import patch

import click

from depalma.client.submission.graph_entries import KEYWORDS
from depalma.ctl.main import cli
from tests.command_line import root_context
from tests.compat.comparison import Facts, Owners

#: What units, running daemons and `cluster up` start by module.
MODULES = ("depalma.ctl", "depalma.deploy.keeper", "depalma.master", "depalma.remote")


def command_surface() -> Owners:
    """Returns programs and commands with their options; arguments go by their place."""
    owners = dict(_commands(cli, root_context()))
    for words in (["depalma-master"], ["depalma-agent"], ["depalma-agent", "install"]):
        owners[" ".join(words)] = dict(_options(_parser(words)))
    owners["python -m"] = {name: {} for name in MODULES if _runs(name)}
    return owners


def script_surface(directory: Path) -> Owners:
    """Returns the keys of files that `depalmactl submit` reads, as it tells them to who uses another."""
    script = directory / "script.sh"
    script.write_text("#!/bin/sh\n#SBATCH --nosuch=1\ntrue\n")
    keys = {"jobs", *KEYWORDS.values()}
    return {
        "a graph of jobs (submit -f)": {name: {} for name in sorted(keys)},
        "#SBATCH lines of a script": {name: {} for name in _told(["submit", str(script)], "there are: ")},
    }


def run(words: Sequence[str], stdout: io.TextIOBase | None = None) -> tuple[int, str]:
    """Runs `depalmactl` in this process; returns its exit code, and what it wrote to stderr."""
    written = io.BytesIO()
    errors = io.TextIOWrapper(written, write_through=True)
    with contextlib.redirect_stdout(stdout or io.TextIOWrapper(io.BytesIO())), contextlib.redirect_stderr(errors):
        try:
            cli.main(list(words), prog_name="depalmactl")
        except SystemExit as end:
            return int(end.code or 0), written.getvalue().decode()
    raise AssertionError("depalmactl ends with an exit code")


def _told(words: Sequence[str], before: str) -> list[str]:
    _, said = run(words)
    assert before in said, said
    return re.findall(r"[\w-]+", said.partition(before)[2].partition(".")[0])


def _commands(command: click.Command, context: click.Context) -> Iterator[tuple[str, dict[str, Facts]]]:
    members: dict[str, Facts] = {}
    arguments = 0
    for parameter in command.get_params(context):
        if isinstance(parameter, click.Argument):
            arguments += 1
            members[f"argument {arguments}"] = _facts(parameter, parameter.required, parameter.nargs == -1)
            continue
        assert isinstance(parameter, click.Option)
        facts = _facts(parameter, parameter.required, parameter.multiple or parameter.count)
        if parameter.expose_value and parameter.allow_from_autoenv:
            facts["environment"] = parameter.envvar or f"{context.auto_envvar_prefix}_{str(parameter.name).upper()}"
        for names in (parameter.opts, parameter.secondary_opts):
            members |= {name: _named(facts, name, names) for name in names}
    yield context.command_path, members
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            assert inner is not None
            yield from _commands(inner, click.Context(inner, parent=context, info_name=name))


def _facts(parameter: click.Parameter, required: bool, repeatable: bool) -> Facts:
    if isinstance(parameter.type, click.Choice):
        takes = [repr(str(choice)) for choice in parameter.type.choices]
    else:
        takes = ["string" if parameter.nargs in (1, -1) else f"{parameter.nargs} values"]
    if getattr(parameter, "is_flag", False) or getattr(parameter, "count", False):
        takes = ["nothing"]
    elif getattr(parameter, "_flag_needs_value", False):
        takes.append("nothing")
    return _short(takes, required, repeatable)


def _options(parser: argparse.ArgumentParser) -> Iterator[tuple[str, Facts]]:
    position = 0
    for action in parser._actions:
        repeatable = action.nargs in ("*", "+") or isinstance(action, argparse._AppendAction)
        takes = (
            ["nothing"] if action.nargs == 0 else [repr(str(choice)) for choice in action.choices or ()] or ["string"]
        )
        facts = _short(takes, action.required, repeatable)
        if not action.option_strings:
            position += 1
            yield f"argument {position}", facts
        for name in action.option_strings:
            yield name, _named(facts, name, action.option_strings)


def _short(takes: list[str], required: bool, repeatable: bool) -> Facts:
    """Leaves out what is false, as a reader would."""
    said = {"required": required, "repeatable": repeatable}
    return {"takes": takes, **{name: True for name, holds in said.items() if holds}}


def _named(facts: Facts, name: str, names: Sequence[str]) -> Facts:
    others = sorted(set(names) - {name})
    return {**facts, "names": others} if others else facts


class _Found(Exception):
    pass


def _parser(words: list[str]) -> argparse.ArgumentParser:
    """Returns the parser that a program makes for its arguments, and ends it there."""

    def stop(parser: argparse.ArgumentParser, *_: Any, **__: Any) -> None:
        raise _Found(parser)

    (program,) = entry_points(group="console_scripts", name=words[0])
    with patch.object(argparse.ArgumentParser, "parse_known_args", stop), patch.object(sys, "argv", words):
        try:
            program.load()()
        except _Found as found:
            parser = found.args[0]
            assert isinstance(parser, argparse.ArgumentParser)
            return parser
    raise AssertionError(f"{' '.join(words)} reads no arguments")


def _runs(module: str) -> bool:
    """Returns whether `python -m` has something to run there."""
    spec = find_spec(module)
    if spec is not None and spec.submodule_search_locations is not None:
        return find_spec(f"{module}.__main__") is not None
    return spec is not None and '__name__ == "__main__"' in Path(spec.origin or "").read_text(encoding="utf-8")
