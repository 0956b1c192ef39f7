"""Refuses the Depalma clients whose release the masters do not serve."""

from __future__ import annotations

import re

from depalma import __version__
from depalma.api.problems import Problem
from depalma.model.releases import RELEASE, is_served, release_name, release_of
from depalma.model.version_headers import PRODUCT

_CLIENT = re.compile(PRODUCT + r"([0-9]{1,3}\.[0-9]{1,2}[\w.+-]{0,40})", re.ASCII)


def check_client(user_agent: str) -> None:
    """Refuses a client that is neither of this release nor of the previous one.

    Whoever names no version of Depalma is served: browsers, daemons, and plain HTTP programs.
    Errors: Problem client_too_old, client_too_new.
    """
    named = _CLIENT.match(user_agent)
    if named is None or is_served(named[1]):
        return
    versions = f"this client is Depalma {named[1]}, and the masters run {__version__}"
    install = f"install Depalma {release_name(RELEASE)} where the client runs"
    if release_of(named[1]) < RELEASE:
        raise Problem("client_too_old", f"{versions}; {install}")
    raise Problem("client_too_new", f"{versions}; upgrade the cluster with `depalmactl cluster up`, or {install}")
