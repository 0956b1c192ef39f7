"""Users, their tokens and their workstations. [pure]"""

from __future__ import annotations

from depalma.master.state.commands.base import LogCommand


class AddUser(LogCommand, frozen=True, tag="user.add"):
    """Adds a user with a first token. Answers Applied(the token's id, as a number)."""

    request: str
    name: str
    role: str
    submits_for: tuple[str, ...]
    token_id: str
    token_hash: str
    expires_at: float
    at: float


class SetUser(LogCommand, frozen=True, tag="user.set"):
    """Changes a user's role, or for whom they may submit; None leaves a field alone."""

    request: str
    name: str
    at: float
    role: str | None = None
    submits_for: tuple[str, ...] | None = None


class RemoveUser(LogCommand, frozen=True, tag="user.remove"):
    """Removes a user with all tokens. Jobs and schedules stay."""

    request: str
    name: str
    at: float


class AddToken(LogCommand, frozen=True, tag="user.token"):
    """Gives a user a further token. Answers Applied(its id, as a number)."""

    request: str
    name: str
    token_id: str
    token_hash: str
    expires_at: float
    at: float


class RevokeTokens(LogCommand, frozen=True, tag="user.revoke"):
    """Ends one token of a user, or all. Answers Applied(their ids, as numbers)."""

    request: str
    name: str
    token_id: str | None
    at: float


class NoteTokenUses(LogCommand, frozen=True, tag="user.note_uses"):
    """When tokens were last used, by id. Unknown ones are skipped."""

    uses: dict[str, float]
    at: float


class AddSignIn(LogCommand, frozen=True, tag="user.sign_in"):
    """Begins the sign-in of a browser; the fields are those of `users.SignIn`."""

    id: str
    parent: str
    login: str
    expires_at: float
    at: float


class EndSignIn(LogCommand, frozen=True, tag="user.sign_out"):
    """Ends the sign-in of a browser."""

    request: str
    id: str
    at: float


class SetHostUser(LogCommand, frozen=True, tag="host.set_person"):
    """Says whose workstation a host is; empty = nobody's."""

    request: str
    host: str
    person: str
    at: float


class PauseHost(LogCommand, frozen=True, tag="host.pause"):
    """The host evicts its tasks as if its owner were there, until a time or until UnpauseHost."""

    request: str
    host: str
    until: float | None
    at: float
    by: str = ""


class UnpauseHost(LogCommand, frozen=True, tag="host.unpause"):
    """Ends PauseHost."""

    request: str
    host: str
    at: float
