"""The command line by which another program starts `depalmactl` for the same cluster."""

from __future__ import annotations

import os
import sys

from depalma.ctl.session import CliSession


def own_command(session: CliSession, *words: str) -> list[str]:
    """Returns the command line. It holds no token."""
    return [sys.executable, "-P", "-m", "depalma.ctl", *_cluster_options(session), *words]


def _cluster_options(session: CliSession) -> list[str]:
    """Returns the options that name this cluster anywhere: an editor starts ssh without the shell's variables."""
    connection, environ = session.connection, os.environ
    if connection.origin.startswith("context "):
        options = ["--context", connection.origin.removeprefix("context ")]
        if environ.get("DEPALMA_TOKEN") and not session.context:
            options = []  # A context that is named would bring its own token.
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
