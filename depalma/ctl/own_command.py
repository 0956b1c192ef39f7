"""The command line by which another program starts `depalmactl` for the same cluster."""

from __future__ import annotations

import os
import sys

from depalma.ctl.session import CliSession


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
