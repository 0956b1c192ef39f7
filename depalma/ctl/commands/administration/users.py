"""`user` and `whoami`: users, their roles and their tokens."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

import click

from depalma.client.routes import users as user_routes
from depalma.ctl.command import SubGroup, command
from depalma.ctl.option_values import DURATION
from depalma.ctl.questions import YES, confirmed_if_lossy
from depalma.ctl.render.output import Column, Row, print_document, show_rows, show_value
from depalma.ctl.render.text_format import ago, count, listed, moment
from depalma.ctl.session import CliSession
from depalma.ctl.standard_streams import protect_stdout

if TYPE_CHECKING:
    from depalma.client.routes.json_types import NewTokenJson, TokenViewJson, UserViewJson

    class TokenRow(UserViewJson, TokenViewJson):
        """A line of `user ls`: a user, with one of the user's tokens if there is any."""


def _names(_ctx: click.Context, _parameter: click.Parameter, text: str | None) -> list[str] | None:
    """Parses the comma-separated names of --for. None means that the option was not given."""
    return None if text is None else [name.strip() for name in text.split(",") if name.strip()]


def _not_empty(_ctx: click.Context, _parameter: click.Parameter, name: str) -> str:
    if not name:
        raise click.BadParameter("it is empty")
    return name


def _end(expires_at: float | None) -> str:
    """Formats the expiry of a token, and marks one that has passed."""
    return moment(expires_at) + (" (expired)" if expires_at is not None and expires_at <= time.time() else "")


_ROLES = click.Choice(("viewer", "user", "admin"))
_NAME = click.argument("name", metavar="NAME", callback=_not_empty)
_VALID = click.option(
    "--valid",
    "valid_s",
    type=DURATION,
    default="365d",
    show_default=True,
    metavar="TIME",
    help="Keep the token valid for this time.",
)
_FOR = click.option(
    "--for",
    "submits_for",
    metavar="NAME,…",
    callback=_names,
    help="Allow this user to submit jobs for these other users.",
)
_COLUMNS: Sequence[Column[TokenRow]] = (
    Column("NAME", lambda row: row["name"]),
    Column("ROLE", lambda row: row["role"]),
    Column("TOKEN", lambda row: row.get("id")),
    Column("CREATED", lambda row: moment(row["created_at"]), wide=True),
    Column("EXPIRES", lambda row: _end(row.get("expires_at"))),
    Column("LAST USED", lambda row: ago(row.get("used_at"))),
    Column("FOR", lambda row: listed(row["submits_for"]), cut=True),
    Column("HOSTS", lambda row: listed(row["hosts"]), cut=True),
)


def _show_token(session: CliSession, made: NewTokenJson) -> None:
    """Prints a new token on stdout and its details on stderr. If stdout is a file, it is made private first."""
    protect_stdout(session.warn)
    if session.structured:
        print_document(session, made)
    else:
        click.echo(made["token"])
    whose = f"token {made['id']} of {made['name']} ({made['role']})"
    session.narrate(f"{whose} is valid until {moment(made['expires_at'])}; it is not shown again")


def _show_change(session: CliSession, value: Row, message: str) -> None:
    show_value(session, value, [], key="name")
    session.narrate(f"user {value['name']}: {message}")


@click.group("user", cls=SubGroup, examples=("depalmactl user add ann > ann.token", "depalmactl user ls"))
def user() -> None:
    """Manage users and their tokens. See docs/operations/users.md."""


@user.command(
    "add",
    examples=(
        "depalmactl user add ann > ann.token",
        "depalmactl user add prometheus --role viewer --valid 730d",
        "depalmactl user add ci --for ann,bob",
    ),
)
@click.option("--role", type=_ROLES, default="user", show_default=True, help="Give the user this role.")
@_VALID
@_FOR
@_NAME
@click.pass_obj
def user_add(session: CliSession, name: str, role: str, valid_s: float, submits_for: list[str] | None) -> None:
    """Add a user, and print their token.

    The token is shown only once. A viewer can only look. A user can also submit and control their own jobs. An admin
    can do everything.
    """
    _show_token(session, session.run(user_routes.add(name, role, valid_s, submits_for or [])))


@user.command("ls", examples=("depalmactl user ls",))
@click.pass_obj
def user_ls(session: CliSession) -> None:
    """List users and their tokens.

    Only administrators see other users.
    """
    users = session.run(user_routes.users())
    if session.output in ("table", "wide"):
        rows: list[TokenRow] = [{**user, **token} for user in users for token in user["tokens"] or [{}]]
        show_rows(session, rows, _COLUMNS, key="name")
    else:
        show_rows(session, users, (), key="name")


@user.command("set", examples=("depalmactl user set ann --role admin", "depalmactl user set ci --for ''"))
@click.option("--role", type=_ROLES, help="Give the user this role.")
@_FOR
@YES
@_NAME
@click.pass_obj
def user_set(session: CliSession, name: str, role: str | None, submits_for: list[str] | None, yes: bool) -> None:
    """Change the permissions of a user.

    The change applies to all of their tokens. At a terminal, it asks before it demotes you or the last administrator.
    """
    if role is None and submits_for is None:
        raise click.UsageError("nothing to change: give --role or --for")
    view = confirmed_if_lossy(session, partial(user_routes.change, name, role, submits_for), f"Change {name}?", yes=yes)
    _show_change(session, view, f"role {view['role']}, submits for {listed(view['submits_for']) or 'nobody else'}")


@user.command("token", examples=("depalmactl user token ann --valid 30d > ann.token",))
@_VALID
@_NAME
@click.pass_obj
def user_token(session: CliSession, name: str, valid_s: float) -> None:
    """Create another token for a user, and print it.

    It is shown only once. The user's other tokens stay valid.
    """
    _show_token(session, session.run(user_routes.add_token(name, valid_s)))


@user.command("revoke", examples=("depalmactl user revoke ann", "depalmactl user revoke ann 5f0c81d2a9e4"))
@YES
@_NAME
@click.argument("token_id", metavar="[ID]", required=False)
@click.pass_obj
def user_revoke(session: CliSession, name: str, token_id: str | None, yes: bool) -> None:
    """Revoke all tokens of a user, or the one with this ID.

    Their open connections and shells are closed. Their jobs continue. At a terminal, it asks before it locks out you
    or the last administrator.
    """
    revoked = confirmed_if_lossy(session, partial(user_routes.revoke_tokens, name, token_id), "Revoke?", yes=yes)
    _show_change(session, {"name": name, "revoked": revoked}, f"{count(len(revoked), 'token')} revoked")


@user.command("remove", examples=("depalmactl user remove ann",))
@YES
@_NAME
@click.pass_obj
def user_remove(session: CliSession, name: str, yes: bool) -> None:
    """Remove a user with their tokens and schedules.

    Their jobs continue, and the ids are printed. At a terminal, it asks before it removes schedules, you or the last
    administrator.
    """
    left = confirmed_if_lossy(session, partial(user_routes.remove, name), f"Remove {name}?", yes=yes)
    _show_change(session, {"name": name, **left}, "removed")
    if left["schedules"]:
        session.warn(f"schedules of {name} were removed too: {listed(left['schedules'], limit=20)}")
    if left["jobs"]:
        session.warn(f"these jobs of {name} continue until you cancel them: {listed(left['jobs'], limit=20)}")


@command("whoami", examples=("depalmactl whoami",))
@click.pass_obj
def whoami(session: CliSession) -> None:
    """Show your user name, your role, and when your token expires."""
    me = session.run(user_routes.whoami())
    lines = [
        ("Name", me["name"] if me["proven"] else f"{me['name'] or 'any'} (unauthenticated)"),
        ("Role", me["role"]),
        ("Token", me["token"]),
        ("Expires", _end(me["expires_at"])),
        ("Others' jobs", {"admin": "change", "viewer": "list"}.get(me["role"], me["others"])),
        ("Submits for", listed(me["submits_for"])),
        ("Hosts", listed(me["hosts"])),
    ]
    show_value(session, me, lines, key="name")
