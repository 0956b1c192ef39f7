"""Refuses the Depalma clients whose release the masters do not serve."""

from __future__ import annotations

import re

from depalma import __version__
from depalma.master.api.problems import Problem
from depalma.model.machines.releases import RELEASE, is_served, release_name, release_of
from depalma.model.protocols.http_headers import PRODUCT
from depalma.upgrades.previous_client import version_of_previous_client

_CLIENT = re.compile(PRODUCT + r"([0-9]{1,3}\.[0-9]{1,2}[\w.+-]{0,40})", re.ASCII)
_INSTALL = f"install Depalma {release_name(RELEASE)} where the client runs"


def check_client(user_agent: str) -> None:
    """Refuses a client that is neither of this release nor of the previous one.

    Whoever names no version of Depalma is served: browsers, daemons, and plain HTTP programs.
    Errors: Problem client_too_old, client_too_new.
    """
    named = _CLIENT.match(user_agent)
    if named is None or is_served(named[1]):
        return
    versions = f"this client is Depalma {named[1]}, and the masters run {__version__}"
    if release_of(named[1]) < RELEASE:
        raise Problem("client_too_old", f"{versions}; {_INSTALL}")
    raise Problem("client_too_new", f"{versions}; upgrade the cluster with `depalmactl cluster up`, or {_INSTALL}")


def require_own_release(user_agent: str, purpose: str) -> None:
    """Refuses a client of the previous release for what that could not read. Errors: Problem client_too_old."""
    named = _CLIENT.match(user_agent)
    if version := named[1] if named and release_of(named[1]) < RELEASE else version_of_previous_client(user_agent):
        versions = f"this client is Depalma {version}, and the masters run {__version__}"
        raise Problem("client_too_old", f"{versions}; {purpose}, {_INSTALL}")
