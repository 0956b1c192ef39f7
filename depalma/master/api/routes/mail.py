"""/v1/mail: whether jobs that ask for mail get it."""

from __future__ import annotations

from aiohttp import web
from msgspec import Struct

from depalma.master.api.context import Api
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.model.submission.mail import MAIL_WEBHOOK


class MailStatus(Struct, frozen=True):
    enabled: bool
    failing: bool


async def status(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows whether mail is enabled, and whether its delivery fails. Administrators see more at the mail webhook."""
    outbox = api.state.webhooks.by_name.get(MAIL_WEBHOOK)
    enabled = bool(outbox and api.services.config.settings.smtp)
    # One user's mistyped address is no reason to warn the others.
    failing = bool(outbox and outbox.error and not outbox.has_dropped)
    return api.reply(request, MailStatus(enabled, failing))


ROUTES = (
    Route("GET", "/v1/mail", Permission.VIEW, status, Mode.READ, "Show whether mail is sent", query=READ_QUERY,
          returns=MailStatus),
)  # fmt: skip
