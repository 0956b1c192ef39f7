"""Refuses the Depalma clients whose release the masters do not serve."""

from __future__ import annotations

import re

from depalma import __version__
from depalma.master.api.problems import Problem
from depalma.model.machines.releases import RELEASE, is_served, release_name, release_of
from depalma.model.protocols.http_headers import PRODUCT

_CLIENT = re.compile(PRODUCT + r"([0-9]{1,3}\.[0-9]{1,2}[\w.+-]{0,40})", re.ASCII)
_INSTALL = f"install Depalma {release_name(RELEASE)} where the client runs"


def check_client(user_agent: str) -> None:
    """Refuses a client that is neither of this release nor of the previous one.

    Whoever does not call itself Depalma is served: browsers, daemons, and plain HTTP programs.
    Errors: Problem client_too_old, client_too_new.
    """
    version = _version_in(user_agent)
    if not version or is_served(version):
        return
    versions = f"this client is Depalma {version}, and the masters run {__version__}"
    if release_of(version) < RELEASE:
        raise Problem("client_too_old", f"{versions}; {_INSTALL}")
    raise Problem("client_too_new", f"{versions}; upgrade the cluster with `depalmactl cluster up`, or {_INSTALL}")


def require_own_release(user_agent: str, purpose: str) -> None:
    """Refuses a client of the previous release for what that could not read. Errors: Problem client_too_old."""
    if (version := _version_in(user_agent)) and release_of(version) < RELEASE:
        versions = f"this client is Depalma {version}, and the masters run {__version__}"
        raise Problem("client_too_old", f"{versions}; {purpose}, {_INSTALL}")


def _version_in(user_agent: str) -> str:
    """Returns the version of a Depalma client, and an empty text for any other program."""
    if named := _CLIENT.match(user_agent):
        return named[1]
    return "0.6 or older" if user_agent == "depalma" else ""
