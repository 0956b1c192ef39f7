"""The agent's variables that say how this host reaches package servers."""

from __future__ import annotations

import os
import re

_NAMES = re.compile(
    r"(?i:https?_proxy|no_proxy)|UV_(DEFAULT_INDEX|NATIVE_TLS|SYSTEM_CERTS|PYTHON_(DOWNLOADS\w*|INSTALL_MIRROR))"
)


def network_variables() -> dict[str, str]:
    """Returns the proxy and index settings that an installation in a sandbox or an image gets."""
    withheld = withheld_variables()
    return {name: value for name, value in os.environ.items() if _NAMES.fullmatch(name) and name not in withheld}


def withheld_variables() -> list[str]:
    """Returns the names of the settings with a login, which the code of a package could read."""
    return sorted(name for name, value in os.environ.items() if _NAMES.fullmatch(name) and "@" in value)


def without_logins(output: str) -> str:
    """Replaces such settings by their names. A project of the shared token gets them, and uv quotes a malformed one."""
    for name in withheld_variables():
        output = output.replace(os.environ[name], f"${name}")
    return output
