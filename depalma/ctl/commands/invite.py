"""`host invite`: one string with which a new machine joins the cluster."""

from __future__ import annotations

import secrets

import click

from depalma.ctl.commands.hosts import host
from depalma.ctl.option_values import DURATION
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import clean, moment
from depalma.ctl.session import CliSession
from depalma.ctl.spec.job_options import login_name


@host.command(
    "invite",
    examples=(
        "depalmactl host invite h9 | ssh h9 depalma-agent --join -",
        "depalmactl host invite h9 --valid 10m",
    ),
)
@click.option(
    "--valid", "valid_s", type=DURATION, default=3600.0, metavar="T", help="How long the string is valid (1h)."
)
@click.argument("name", metavar="HOST")
@click.pass_obj
def host_invite(session: CliSession, name: str, valid_s: float) -> None:
    """Print a string with which one machine can join as this host: once, and for a limited time.

    On that machine: depalma-agent --join STRING, or --join - and the string on its stdin, where no other user of the
    machine sees it. It needs no other file: it gets the cluster file and the agents' token, and starts its agent.
    Before it sends anything it checks that it talks to a master of this cluster. Whoever has the string can join as
    that host: treat it like a password.
    """

    from depalma.security.joining import JoinString, hash_of

    secret = secrets.token_urlsafe(32)
    body = {"host": name, "secret_hash": hash_of(secret), "valid_s": valid_s, "by": login_name()}
    answer = session.post("/v1/invitations", body)
    invitation = JoinString(
        answer["cluster"], answer["host"], tuple(answer["masters"]), answer["authority_sha256"], secret
    )
    value = {"host": name, "join": invitation.text(), "expires_at": answer["expires_at"]}
    if session.structured:
        show_value(session, value, [], key="join")
    else:
        click.echo(value["join"])
    session.narrate(f"good once, until {moment(answer['expires_at'])}, for host {clean(name)}")
