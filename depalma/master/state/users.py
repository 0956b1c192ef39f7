"""The users of a cluster, the hashes of their tokens, and the sign-ins of browsers. [pure]"""

from __future__ import annotations

from msgspec import Struct


class Token(Struct, array_like=True, gc=False):
    """A personal token. One that has expired is kept, so that its holder can be told; a revoked one is not."""

    id: str
    hash: str
    created_at: float
    expires_at: float
    used_at: float | None = None


class SignIn(Struct, frozen=True, array_like=True, gc=False):
    """A browser's sign-in. Its token cannot be made from this without the masters' secret."""

    id: str
    parent: str  #: the id of the personal or shared token that it came from
    login: str  #: with the shared token, the name that its holder gave
    expires_at: float


class User(Struct, array_like=True, gc=False):
    """A user, or a program."""

    name: str
    role: str
    submits_for: tuple[str, ...]
    created_at: float
    tokens: dict[str, Token]  #: by id


class Users:
    """The users by name, and by the ids of their tokens (derived)."""

    __slots__ = ("by_name", "by_token")

    def __init__(self) -> None:
        self.by_name: dict[str, User] = {}
        self.by_token: dict[str, User] = {}

    def put(self, user: User) -> None:
        """Adds a user, or indexes the new tokens of a known one."""
        self.by_name[user.name] = user
        self.by_token.update(dict.fromkeys(user.tokens, user))

    def revoke(self, token_id: str) -> None:
        """Forgets a token. Errors: KeyError."""
        del self.by_token.pop(token_id).tokens[token_id]
