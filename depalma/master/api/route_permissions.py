"""`Permission`: who may use a route. The table in docs/reference/permissions.md is made from these."""

from __future__ import annotations

import enum
from typing import Literal

Role = Literal["viewer", "user", "admin", "agent", "master"]


class Permission(enum.Enum):
    """The roles that get past the middleware, and the whole rule in words.

    What depends on the job or the host is checked when that is known: `Access.check_subject`, `permissions.py`.
    """

    ANYBODY = "anybody, without a token", ()
    VIEW = "viewers, users and administrators", ("viewer", "user", "admin")
    SELF = "each user for themselves, and administrators", ("viewer", "user", "admin")
    SUBMIT = "users and administrators", ("user", "admin")
    BLOBS = "users, administrators and agents", ("user", "admin", "agent")
    OUTPUT = "the job's user, its `readers` and administrators; all users unless `others` is `list`", ("user", "admin")
    CONTROL = "the job's user and administrators; other users if `others` is `change`", ("user", "admin")
    ENTER = "the job's user and administrators", ("user", "admin")
    FORWARD = "the job's user and administrators; for its declared ports, those in its `share`", ("user", "admin")
    HOST = "the host's user and administrators", ("viewer", "user", "admin")
    ADMIN = "administrators", ("admin",)
    AGENT = "agents", ("agent",)
    MASTER = "masters", ("master",)

    def __init__(self, who: str, roles: tuple[Role, ...]) -> None:
        self.who = who
        self.roles = roles
