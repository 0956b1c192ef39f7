"""`host invite`: one string with which a new machine joins the cluster."""

from __future__ import annotations

import secrets

import click

from depalma.client.routes import trust as trust_routes
from depalma.ctl.commands.machines.hosts import host
from depalma.ctl.option_values import DURATION
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import clean, moment
from depalma.ctl.session import CliSession
from depalma.ctl.standard_streams import protect_stdout


@host.command(
    "invite",
    examples=(
        "depalmactl host invite h9 | ssh h9 depalma-agent --join -",
        "depalmactl host invite h9 --valid 10m",
    ),
)
@click.option(
    "--valid",
    "valid_s",
    type=DURATION,
    default=3600.0,
    metavar="T",
    help="Keep the invitation valid for this time (default: 1h).",
)
@click.argument("name", metavar="HOST")
@click.pass_obj
def host_invite(session: CliSession, name: str, valid_s: float) -> None:
    """Print an invitation with which a new machine can join.

    On that machine, run `depalma-agent --join STRING`. To hide the string from other users there, use `--join -` and
    pass it on stdin. The agent checks that it has reached this cluster, fetches the files that it needs, and starts.

    The invitation works once. Anybody who has it can join as this host, so treat it like a password.
    """

    from depalma.common.joining import JoinString, hash_of

    secret = secrets.token_urlsafe(32)
    answer = session.run(trust_routes.invite(name, hash_of(secret), valid_s))
    invitation = JoinString(
        answer["cluster"], answer["host"], tuple(answer["masters"]), answer["authority_sha256"], secret
    )
    value = {"host": name, "join": invitation.text(), "expires_at": answer["expires_at"]}
    protect_stdout(session.warn)
    if session.structured:
        show_value(session, value, [], key="join")
    else:
        click.echo(value["join"])
    session.narrate(f"host {clean(name)} can use this invitation once, until {moment(answer['expires_at'])}")
