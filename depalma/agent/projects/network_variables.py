"""The agent's variables that say how this host reaches package servers."""

from __future__ import annotations

import os
import re

DEFAULT_INDEX = "UV_DEFAULT_INDEX"
_NAMES = re.compile(
    r"(?i:https?_proxy|no_proxy)|UV_(DEFAULT_INDEX|NATIVE_TLS|SYSTEM_CERTS|PYTHON_(DOWNLOADS\w*|INSTALL_MIRROR))"
)


def network_variables(user: str) -> dict[str, str]:
    """Returns the proxy and index settings that an installation for `user` gets."""
    withheld = withheld_variables(user)
    return {name: value for name, value in os.environ.items() if _NAMES.fullmatch(name) and name not in withheld}


def withheld_variables(user: str) -> list[str]:
    """Returns the names of the settings with a login, which the code of a package must not read in a user's sandbox.

    Jobs of the shared token have no `user` and no sandbox, and can read the agent's variables anyway.
    """
    return sorted(name for name, value in os.environ.items() if user and _NAMES.fullmatch(name) and "@" in value)
