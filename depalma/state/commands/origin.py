"""Who asked for a command. [pure]"""

from __future__ import annotations

from msgspec import Struct


class Origin(Struct, frozen=True, array_like=True, gc=False):
    """Who sent a request. Fields are only added, at the end, with a default."""

    user: str
    proven: bool
    token: str  #: its id
    address: str
    action: str = ""  #: of a request that has no command of its own, such as a snapshot
    target: str = ""
    login: str = ""  #: with the shared token, the client's account; `user` may be somebody for whom it submits
