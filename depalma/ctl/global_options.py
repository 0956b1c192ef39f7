"""The options that every subcommand takes, before or after its name, and how another program passes them on."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from typing import Any

import click

from depalma.ctl.option_values import Seconds
from depalma.ctl.session import FORMATS, CliSession


class GlobalOption(click.Option):
    """An option whose value goes into the session."""

    def __init__(self, *flags: str, **settings: Any) -> None:
        super().__init__(flags, callback=_store, **settings)


def root_options() -> list[GlobalOption]:
    """Returns the options of `depalmactl` itself."""
    # The variables that choose a cluster (DEPALMA_CONTEXT, DEPALMA_MASTERS and so on) are read where the cluster is
    # resolved, so that any of these options takes precedence over all of them.
    cluster = {"allow_from_autoenv": False}
    return [
        GlobalOption("--context", metavar="NAME", help="Use this saved cluster instead of the current one.", **cluster),
        GlobalOption("--masters", metavar="URL,URL,…", help="Connect to these masters.", **cluster),
        GlobalOption("--token-file", metavar="FILE", help="Read the access token from this file.", **cluster),
        GlobalOption("--ca", metavar="FILE", help="Trust this CA certificate (ca.crt) for https.", **cluster),
        GlobalOption(
            "-o", "--output", type=click.Choice(FORMATS), metavar="FORMAT", help=f"Print as {', '.join(FORMATS)}."
        ),
        GlobalOption("-q", "--quiet", is_flag=True, help="Print only data, warnings and errors."),
        GlobalOption("--no-color", is_flag=True, help="Do not use colours. NO_COLOR=1 does the same."),
        GlobalOption(
            "--timeout",
            type=Seconds(min=0.05),
            metavar="SECONDS",
            help="Try this long to reach the cluster (default: 10).",
        ),
    ]


def inherited_options(own: Iterable[click.Parameter]) -> list[GlobalOption]:
    """Returns the global options for a subcommand, without the flags that its `own` parameters already use."""
    taken = {flag for parameter in own for flag in parameter.opts}
    options = root_options()
    for option in options:
        option.opts = [flag for flag in option.opts if flag not in taken]
        option.name = f"global_{option.name}"
        option.expose_value = False
        option.allow_from_autoenv = False  # there is DEPALMA_OUTPUT, but no DEPALMA_JOBS_OUTPUT
    return [option for option in options if option.opts]


def _store(ctx: click.Context, option: click.Parameter, value: Any) -> None:
    """Stores the value of a global option in the session. A job script's directives may set only `-o` and `-q`."""
    session = ctx.find_object(CliSession)
    if session is None or value is None or value is False:
        return
    name = str(option.name).removeprefix("global_")
    if session.has_started and name not in ("output", "quiet"):
        # A `#DEPALMA --masters` line in somebody's script must not decide where the user's token is sent.
        raise click.UsageError(f"{option.opts[-1]} belongs on the command line, not in a script", ctx)
    match name:
        case "masters":
            session.masters = tuple(url.strip() for url in value.split(",") if url.strip())
        case "no_color":
            session.color = False
        case "timeout":
            session.timeout_s = value
        case _:
            setattr(session, name, value)


def own_command(session: CliSession, *words: str) -> list[str]:
    """Returns the argv that runs `depalmactl WORDS` against the session's cluster. It contains no token."""
    return [sys.executable, "-P", "-m", "depalma.ctl", *_cluster_options(session), *words]


def _cluster_options(session: CliSession) -> list[str]:
    """Returns the global options that select the session's cluster without the help of environment variables.

    They are needed because an editor starts ssh, and thus `depalmactl`, without the variables of the user's shell.
    """
    connection, environ = session.connection, os.environ
    if connection.origin.startswith("context "):
        options = ["--context", connection.origin.removeprefix("context ")]
        if environ.get("DEPALMA_TOKEN") and not session.context:
            options = []  # With --context, the context's token would override DEPALMA_TOKEN.
    elif session.masters or connection.origin == "DEPALMA_MASTERS":
        options = ["--masters", ",".join(connection.masters)]
    else:
        return []  # Inside a task, its agent names the cluster.
    inherits = not session.context
    inherits_token = inherits and not environ.get("DEPALMA_TOKEN")
    files = {
        "--token-file": session.token_file or (environ.get("DEPALMA_TOKEN_FILE") if inherits_token else None),
        "--ca": session.ca or (environ.get("DEPALMA_CA") if inherits else None),
    }
    for option, path in files.items():
        if path:
            options += [option, os.path.abspath(os.path.expanduser(path))]
    return options
