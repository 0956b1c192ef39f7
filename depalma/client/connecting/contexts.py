"""Chooses the cluster: by the arguments, then the environment, then the current context (context_file.py).

YAML, msgspec and TLS are slow to import, so each is imported only where it is needed.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import urlsplit

from depalma.client.http.connections import NEEDS_CA
from depalma.common.files import whole_files
from depalma.errors import ConfigError
from depalma.model.attempts.in_task import AGENT_SOCKET
from depalma.model.text import saved_text

if TYPE_CHECKING:
    from depalma.client.connecting.context_file import Context
    from depalma.common.security.trust import Trust


class ConnectionSettings(NamedTuple):
    """How to connect, and where that was configured."""

    masters: tuple[str, ...]
    token: str
    origin: str  #: for humans: `argument`, `DEPALMA_MASTERS`, `context lab`
    trust: Trust | None = None  #: for masters by https
    token_file: str = ""  #: the one that was named, though a token that is given itself wins


def resolve(
    masters: Sequence[str] | str | None = None,
    token: str | None = None,
    token_file: str | os.PathLike[str] | None = None,
    context: str | None = None,
    environ: Mapping[str, str] = os.environ,
    ca: str | os.PathLike[str] | None = None,
) -> ConnectionSettings:
    """Returns the cluster to use. Errors: ConfigError that says what can be given.

    Each of masters, token and CA comes from the first that has it: the arguments (an explicit `context` counts
    as one), `DEPALMA_MASTERS`, `DEPALMA_TOKEN` or `DEPALMA_TOKEN_FILE`, `DEPALMA_CA`, the context `DEPALMA_CONTEXT`,
    the cluster that runs this task, the current context.
    """
    urls, origin = _urls(masters), "argument"
    chosen: Context | None = None
    if not (urls or context) and AGENT_SOCKET in environ:
        from depalma.client.connecting.task_cluster import access_of_task, file_with

        if access := access_of_task(environ):
            urls, origin, ca = access.masters, "the cluster of this task", ca or file_with(access.authority)
            token = _token(token, token_file, environ) or access.token
    if not urls and context:
        name, chosen = _saved_context(context)
    elif not urls and environ.get("DEPALMA_MASTERS"):
        urls, origin = _urls(environ["DEPALMA_MASTERS"]), "DEPALMA_MASTERS"
    elif not urls:
        name, chosen = _saved_context(environ.get("DEPALMA_CONTEXT", ""))
    if chosen is not None:
        urls, origin = _urls(chosen.masters), f"context {name}"
        from_environment = not context and bool(environ.get("DEPALMA_TOKEN") or environ.get("DEPALMA_TOKEN_FILE"))
        if not (token or token_file or from_environment):
            token_file = chosen.token_file or None
        if not (ca or (environ.get("DEPALMA_CA") and not context)):
            ca = chosen.ca or None
    trust = _trust(urls, ca or environ.get("DEPALMA_CA") or "", origin)
    chosen_token = _token(token, token_file, environ)
    if not (isinstance(chosen_token, str) and chosen_token.isascii() and f"x{chosen_token}".isprintable()):
        raise ConfigError(f"token: that for {origin} is not one line of plain characters: wrong file?")
    named_file = os.path.expanduser(token_file or environ.get("DEPALMA_TOKEN_FILE", ""))
    return ConnectionSettings(masters=urls, token=chosen_token, origin=origin, trust=trust, token_file=named_file)


def _saved_context(name: str) -> tuple[str, Context]:
    """Returns the named context (without a name, the current one) together with its name. Errors: ConfigError."""
    from depalma.client.connecting import context_file

    contexts = context_file.load()
    name = name or contexts.current
    if not name:
        raise ConfigError(
            "no cluster is named: give masters (--masters), set DEPALMA_MASTERS, or choose a context with "
            "`depalmactl context use`; `depalmactl dev --detach` starts one on this machine, also after `dev --stop`"
        )
    return name, contexts.get(name)


def _trust(urls: Sequence[str], ca: str | os.PathLike[str], origin: str) -> Trust | None:
    """Returns the CA with which masters are verified; None for plain http.

    `origin` says where the URLs were configured, for the messages. Errors: ConfigError.
    """
    secure = [url for url in urls if url.startswith("https:")]
    if secure and len(secure) < len(urls):
        raise ConfigError(f"masters: http and https in one list ({origin}); allowed: one of them for all masters")
    if not secure:
        return None
    if not ca:
        raise ConfigError(f"{secure[0]} ({origin}): {NEEDS_CA}")
    from depalma.common.security.trust import BadCA, Trust

    try:
        return Trust(ca, allow_proxy=True)
    except BadCA as error:
        raise ConfigError(str(error)) from error


def _urls(masters: Sequence[str] | str | None) -> tuple[str, ...]:
    """Returns the masters' base URLs from a list or a comma-separated text. Errors: ConfigError for a malformed one."""
    given = masters.split(",") if isinstance(masters, str) else masters or ()
    parts = list(given) if isinstance(given, Iterable) else [given]
    if not all(isinstance(part, str) for part in parts):
        raise ConfigError(f"masters: {masters!r} given; allowed: a list of https://HOST:PORT or http://HOST:PORT")
    urls = [part.strip().rstrip("/") for part in parts if part.strip()]
    for url in urls:
        try:
            split = urlsplit(url)
            good = split.scheme in ("http", "https") and bool(split.hostname) and split.port != 0
        except ValueError:
            good = False
        if not good:
            raise ConfigError(f"masters: {url!r} given; allowed: https://HOST:PORT or http://HOST:PORT")
        if "?" in url or "#" in url or not re.fullmatch(r"[!-~]*", split.path):
            raise ConfigError(f"masters: {url!r} given; allowed after the port: only a proxy's path, percent-encoded")
    return tuple(urls)


def _token(token: str | None, token_file: str | os.PathLike[str] | None, environ: Mapping[str, str]) -> str:
    """Returns the token from the arguments, or else from the environment; empty if there is none.

    Errors: ConfigError.
    """
    if token:
        return saved_text.pasted_secret(token) if isinstance(token, str) else token
    if token_file is None:
        if environ.get("DEPALMA_TOKEN"):
            return saved_text.pasted_secret(environ["DEPALMA_TOKEN"])
        token_file = environ.get("DEPALMA_TOKEN_FILE") or None
    if token_file is None:
        return ""
    path = os.path.expanduser(token_file)
    try:
        return saved_text.secret_of(whole_files.read(path), path)
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror}") from error
