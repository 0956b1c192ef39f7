"""The people of a cluster, and the hashes of their tokens. [pure]"""

from __future__ import annotations

from msgspec import Struct


class Token(Struct, array_like=True, gc=False):
    """A personal token. One that has expired is kept, so that its holder can be told; a revoked one is not."""

    id: str
    hash: str
    created_at: float
    expires_at: float
    used_at: float | None = None


class Person(Struct, array_like=True, gc=False):
    """A person, or a program."""

    name: str
    role: str
    submits_for: tuple[str, ...]
    created_at: float
    tokens: dict[str, Token]  #: by id


class People:
    """The people by name, and by the ids of their tokens (derived)."""

    __slots__ = ("by_name", "by_token")

    def __init__(self) -> None:
        self.by_name: dict[str, Person] = {}
        self.by_token: dict[str, Person] = {}

    def put(self, person: Person) -> None:
        """Adds a person, or the tokens that one has got."""
        self.by_name[person.name] = person
        self.by_token.update(dict.fromkeys(person.tokens, person))

    def revoke(self, token_id: str) -> None:
        """Forgets a token. Errors: KeyError."""
        del self.by_token.pop(token_id).tokens[token_id]
