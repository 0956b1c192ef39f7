"""`--mail-type` and `--mail-user`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from depalma.ctl.option_values import Parsed
from depalma.ctl.session import CliSession
from depalma.model.mail import MAIL_TYPE, MAIL_USER, TYPES, recipients_of, types_of


def _types(text: str) -> str:
    if unknown := types_of(text).difference(TYPES):
        raise ValueError(f"{min(unknown)!r} given; allowed: {', '.join(TYPES)}")
    return text


OPTIONS = (
    click.option(
        "--mail-type",
        type=Parsed("events", _types),
        metavar="WHEN[,…]",
        help="Send mail at these events, as in Slurm: begin, end, fail, requeue, time_limit or all.",
    ),
    click.option(
        "--mail-user",
        type=Parsed("addresses", lambda text: ",".join(recipients_of(text))),
        metavar="ADDRESS[,…]",
        help="Who gets the mail (default: the job's user).",
    ),
)


def mail_variables(options: Mapping[str, Any]) -> dict[str, str]:
    """Returns the variables by which a job asks for mail."""
    if not types_of(options.get("mail_type") or "") - {"none"}:
        return {}
    return {MAIL_TYPE: options["mail_type"], MAIL_USER: options.get("mail_user") or ""}


def warn_if_no_mail(session: CliSession) -> None:
    """Says so if the cluster sends no mail."""
    answer = session.ask("/v1/mail", raw=True)
    if answer.status != 200 or not answer.json()["enabled"]:
        session.warn("no mail will be sent: an administrator has to set `smtp` in the cluster file")
    elif answer.json()["failing"]:
        session.warn("the mail server takes no mail at present; it is kept and sent later")
