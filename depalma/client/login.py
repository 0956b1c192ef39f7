"""The name by which a client signs its jobs and requests, where no token proves one."""

from __future__ import annotations

import getpass
import os
from functools import cache


@cache
def login_name() -> str:
    """Returns `$LOGNAME` or `$USER`, or else the name of this process's account, or else the account's number."""
    try:
        return getpass.getuser()
    except (KeyError, OSError, ImportError):  # ImportError: Windows has no list of users to fall back on.
        return str(os.getuid()) if hasattr(os, "getuid") else "unknown"
