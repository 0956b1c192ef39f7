"""Who runs this client, where no token proves it, and what to tell them when their token ends soon."""

from __future__ import annotations

import contextlib
import getpass
import os
import time
from functools import cache
from urllib.parse import quote

from depalma.model.attempts.in_task import JOB_USER


@cache
def login_name() -> str:
    """Returns `$LOGNAME` or `$USER`, or else the name of this process's account, or else the account's number."""
    try:
        return getpass.getuser()
    except (KeyError, OSError, ImportError):  # ImportError: Windows has no list of users to fall back on.
        return str(os.getuid()) if hasattr(os, "getuid") else "unknown"


def logins() -> str:
    """Returns the value of LOGIN_HEADER: the account's name by the environment, and by the system if that differs.

    In a task, the user of its job comes first, because the account is the agent's and serves all users.
    """
    names = [job_user] if (job_user := os.environ.get(JOB_USER)) else []
    with contextlib.suppress(ImportError, KeyError, OSError):
        names.append(getpass.getuser())
    try:
        import pwd

        names.append(pwd.getpwuid(os.getuid()).pw_name)
    except KeyError:
        names.append(str(os.getuid()))
    except ImportError:  # Windows
        names.append(os.environ.get("USERNAME") or os.environ.get("USER", ""))
    return ",".join(quote(name[:200], safe="", errors="replace") for name in dict.fromkeys(names))


def expiry_warning(expires: str) -> str:
    """Returns the warning that the user's token expires soon. `expires` is the value of EXPIRES_HEADER, a Unix time."""
    is_time = expires.isdecimal() and len(expires) <= 10
    when = time.strftime("at %Y-%m-%d %H:%M UTC", time.gmtime(int(expires))) if is_time else "soon"
    return f"your token expires {when}; ask an administrator for a new one (depalmactl user token NAME)"


def log_warning(text: str) -> None:
    """Logs a warning. `warnings.warn` would end programs that turn warnings into errors."""
    import logging  # slow to import, and depalmactl prints its warnings itself

    logging.getLogger("depalma").warning("%s", text)
