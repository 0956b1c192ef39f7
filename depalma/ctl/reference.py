"""The reference page of `depalmactl`, made from the subcommands themselves (see bin/make_cli_docs.py)."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Sequence

import click

from depalma.ctl.main import COMMANDS, cli
from depalma.ctl.render.help_screens import grouped_options

_HEAD = """\
# The command line

Made by `bin/make_cli_docs.py` from the commands themselves; do not edit.

`depalmactl` prints data on stdout and messages on stderr. `-q` turns the messages off.
`-h` shows one screen of help for any command, and `--help` shows all of it.

## Which cluster

The first that is given counts: `--masters` or `--context`; `DEPALMA_MASTERS`; the context named by
`DEPALMA_CONTEXT`; the current context (`depalmactl context use`). The token comes from `--token-file`,
`DEPALMA_TOKEN`, `DEPALMA_TOKEN_FILE`, or the context. `depalmactl doctor` says which cluster is meant, and how it is.

## How jobs and tasks are named

`42` is a job, `42.7` its task 7, `40-45` a range of jobs, `last` your newest job.
A name such as `train.py` is your newest job of that name.

## Formats

`-o table` (for humans; piped tables are plain and never cut), `wide` (more columns), `json` (exactly one value),
`jsonl`
(one value a line), `yaml`, `name` (ids only, one a line). `DEPALMA_OUTPUT` sets the default. Times are seconds since
the epoch. With `-o json` an error is `{"error": {"code", "message", "exit_code"}}` on stderr.

## Exit codes

| code | meaning |
|---|---|
| 0 | done |
| 1 | failed |
| 2 | usage: an unknown option or command, a bad value, a missing file |
| 3 | no such job, task, host or code index |
| 4 | no leader, or no master can be reached |
| 5 | refused: token, permission, or the cluster rejected it |
| 124 | `wait`: the time was over |
| 125 | `run`, `wait`, `submit --wait`, `map --wait`: Depalma itself failed (what would be 1, 4 or 5 elsewhere) |
| 130 | Ctrl-C |
| other | `run`, `wait`, `submit --wait`, `map --wait`: the job's own code; 128+n when signal n ended it |

## Scripts

`depalmactl submit script.sh` sends the script along, whatever its size; `-` reads it from stdin, and `<(…)` works too.
It runs with the interpreter of its first line, else with Bash. In a project or with `--python`, the job's Python takes
the place of the one in that line; so does an image's, if the image lacks that one. Directives are read from the
comments before its first command: `#DEPALMA` takes any option of `submit`, `#SBATCH` [those of Slurm](slurm.md). The
command line wins over the environment, and that over the script.

A script [runs as its copy](reference/tasks.md#programs-scripts-and-shell-lines), so later edits do not reach it.

## Environment

Every option can be set by a variable: `DEPALMA_` and the command and option in capitals, such as `DEPALMA_TIMEOUT=30`,
`DEPALMA_SUBMIT_PRIORITY=5` or `DEPALMA_EVENTS_LAST=100`; of one that may be repeated, several with spaces between
(`DEPALMA_SUBMIT_TAG="a b"`). `NO_COLOR` is honoured. `DEPALMA_DEBUG=1` shows where an
internal error happened.
"""
_GLOBAL = """\
These may stand before or after the command's name. After the name, an option of the command itself comes first:
`submit --timeout` is the job's time limit. Everything after the program or script of a job belongs to that job.
"""


def markdown() -> str:
    """Returns the reference page as Markdown."""
    parts = [_HEAD, "## Global options", _GLOBAL, _options(cli.params)]
    for title, section in COMMANDS.items():
        parts.append(f"## {title}")
        for name in section:
            for path, command in _walk([name]):
                parts.append(f"### {' '.join(path)}")
                parts += _command(path, command)
    return "\n\n".join(part.strip("\n") for part in parts if part) + "\n"


def leaves() -> dict[str, click.Command]:
    """Returns every subcommand that is not a group, by its words, such as `jobs` or `code add`."""
    names = [name for section in COMMANDS.values() for name in section]
    return {
        " ".join(path): command
        for name in names
        for path, command in _walk([name])
        if not isinstance(command, click.Group)
    }


def _walk(path: Sequence[str]) -> Iterator[tuple[list[str], click.Command]]:
    """Yields the subcommand at `path` and, if it is a group, all below it, each with its words."""
    command: click.Command | None = cli
    for name in path:
        assert isinstance(command, click.Group)
        command = command.get_command(click.Context(command), name)
    assert command is not None
    yield list(path), command
    if isinstance(command, click.Group):
        for name in command.list_commands(click.Context(command)):
            yield from _walk([*path, name])


def _command(path: Sequence[str], command: click.Command) -> list[str]:
    """Returns the Markdown blocks for one subcommand. Click's help is not used, as its layout varies by version."""
    arguments = [str(parameter.metavar) for parameter in command.params if isinstance(parameter, click.Argument)]
    kind = "COMMAND" if isinstance(command, click.Group) else "[OPTIONS]"
    usage = " ".join(["depalmactl", *path, kind, *arguments])
    examples: Sequence[str] = getattr(command, "examples", ())
    return [
        f"`{usage}`",
        inspect.cleandoc(command.help or "").replace("\b\n", ""),
        *(_options(options, title) for title, options in grouped_options(command).items()),
        _block(examples),
    ]


def _options(parameters: Sequence[click.Parameter], title: str = "Options") -> str:
    """Returns the table of one group of options."""
    rows = []
    for parameter in parameters:
        assert isinstance(parameter, click.Option)
        names = ", ".join(f"`{name}`" for name in parameter.opts)
        value = f" `{parameter.metavar}`" if parameter.metavar else ""
        default = f" Default: {parameter.default}." if parameter.show_default and parameter.default is not None else ""
        rows.append(f"| {names}{value} | {parameter.help or ''}{default} |")
    return "\n".join([f"| {title} | Meaning |", "|---|---|", *rows]) if rows else ""


def _block(lines: Sequence[str]) -> str:
    """Returns example lines as a Markdown console block, or "" if there are none."""
    return "\n".join(["```console", *[f"$ {line}" for line in lines], "```"]) if lines else ""
