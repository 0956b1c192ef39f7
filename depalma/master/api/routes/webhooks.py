"""/v1/webhooks: HTTP notifications about events."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence

from aiohttp import web

from depalma.master.api import webhook_previews
from depalma.master.api.context import Api, now
from depalma.master.api.previews import PREVIEW_QUERY, execute_as_shown
from depalma.master.api.problems import Problem, bad_field, shown
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key, query_wait_s
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.schemas import (
    Empty,
    WebhookChange,
    WebhookList,
    WebhookReplay,
    WebhookTested,
    WebhookToAdd,
)
from depalma.master.leader.change_notifier import ANY
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import (
    AddWebhook,
    AnyLogCommand,
    Applied,
    RemoveWebhook,
    ReplayWebhook,
    SetWebhook,
    TryWebhook,
)
from depalma.master.state.outbox import OWN_KINDS, Webhook, matches
from depalma.master.state.queries.events import KINDS
from depalma.master.state.snapshot.new_cluster import NUMBERS_JUMP
from depalma.model import WebhookView
from depalma.model.api.previews import Preview
from depalma.model.api.views import WebhookSaved
from depalma.model.text.amounts import counted

_ADD = BodyDecoder(WebhookToAdd)
_CHANGE = BodyDecoder(WebhookChange)
_REPLAY = BodyDecoder(WebhookReplay)
_SECRET_BYTES = 32


def _view(api: Api, webhook: Webhook) -> WebhookView:
    """Returns a webhook's view, with how many messages wait and how many were dropped before their delivery."""
    webhooks = api.state.webhooks
    oldest = webhooks.oldest(webhook.name)
    missing = max(0, oldest - webhook.delivered - 1)
    return WebhookView(
        name=webhook.name,
        url=webhook.url,
        kinds=webhook.kinds,
        jobs=webhook.jobs,
        tags=webhook.tags,
        users=webhook.users,
        keep=webhook.keep,
        made_at=webhook.made_at,
        by=webhook.by,
        last=webhook.last,
        delivered=webhook.delivered,
        oldest=oldest,
        waiting=webhooks.undelivered(webhook.name),
        missing=missing if missing < NUMBERS_JUMP else None,
        error=webhook.error,
        failing_since=webhook.failing_since,
        has_dropped=webhook.has_dropped,
    )


def _find(api: Api, name: str) -> Webhook:
    webhook = api.state.webhooks.by_name.get(name)
    if webhook is None:
        names = ", ".join(list(api.state.webhooks.by_name)[:20]) or "none"
        raise Problem("unknown_webhook", f"there is no webhook {shown(name)}; there are: {names}")
    return webhook


def _check_kinds(kinds: Sequence[str] | None) -> None:
    """Refuses patterns that match no kind of event.

    The state cannot check this, because a later release knows more kinds, and has to replay the log alike.
    """
    for pattern in kinds or ():
        if not any(matches(pattern, kind) for kind in KINDS):
            allowed = ", ".join(kind for kind in KINDS if not kind.startswith(OWN_KINDS))
            raise bad_field("kinds", pattern, f"*, job.*, and the like, or {allowed}")


async def _execute[C: AnyLogCommand](
    api: Api, request: web.Request, command: C, preview: Callable[[ClusterState, C], Preview], kind: str
) -> Applied:
    return await execute_as_shown(api, request, command, lambda: preview(api.state, command), kind)


async def listing(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the webhooks."""
    return api.reply(request, WebhookList([_view(api, each) for each in api.state.webhooks.by_name.values()]))


async def show(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows a webhook, and how far its deliveries have got."""
    return api.reply(request, _view(api, _find(api, request.match_info["webhook"])))


async def add(api: Api, request: web.Request) -> web.StreamResponse:
    """Adds a webhook; the response has its secret."""
    wanted: WebhookToAdd = await api.parsed(request, _ADD)
    _check_kinds(wanted.kinds)
    command = AddWebhook(
        idempotency_key(request), wanted.name, wanted.url, wanted.kinds, wanted.jobs, wanted.tags, wanted.users,
        secrets.token_urlsafe(_SECRET_BYTES), wanted.keep, now(), wanted.by,
    )  # fmt: skip
    applied = await _execute(api, request, command, webhook_previews.of_addition, "add_webhook")
    # A repeated request creates another secret, which is not used: the valid one is in the state.
    webhook = _find(api, wanted.name)
    headers = {"Location": f"/v1/webhooks/{wanted.name}"}
    answer = WebhookSaved(_view(api, webhook), webhook.secret)
    return api.reply(request, answer, status=201, version=applied.version, headers=headers)


async def change(api: Api, request: web.Request) -> web.StreamResponse:
    """Changes the given settings of a webhook."""
    name = request.match_info["webhook"]
    wanted: WebhookChange = await api.parsed(request, _CHANGE)
    _check_kinds(wanted.kinds)
    secret = secrets.token_urlsafe(_SECRET_BYTES) if wanted.new_secret else None
    command = SetWebhook(
        idempotency_key(request), name, now(), wanted.url, wanted.kinds, wanted.jobs, wanted.tags, wanted.users,
        secret, wanted.keep, wanted.by,
    )  # fmt: skip
    applied = await _execute(api, request, command, webhook_previews.of_change, "set_webhook")
    webhook = _find(api, name)
    answer = WebhookSaved(_view(api, webhook), webhook.secret if wanted.new_secret else "")
    return api.reply(request, answer, version=applied.version)


async def remove(api: Api, request: web.Request) -> web.StreamResponse:
    """Removes a webhook with its undelivered messages."""
    command = RemoveWebhook(idempotency_key(request), request.match_info["webhook"], now(), request.query.get("by", ""))
    applied = await _execute(api, request, command, webhook_previews.of_removal, "remove_webhook")
    return api.reply(request, Empty(), version=applied.version)


async def replay(api: Api, request: web.Request) -> web.StreamResponse:
    """Delivers messages again, from an id on. With `skip`, undelivered ones before that id are left out."""
    name = request.match_info["webhook"]
    wanted: WebhookReplay = await api.parsed(request, _REPLAY)
    command = ReplayWebhook(idempotency_key(request), name, wanted.from_id, wanted.skip, now(), wanted.by)
    applied = await _execute(api, request, command, webhook_previews.of_replay, "replay_webhook")
    return api.reply(request, _view(api, _find(api, name)), version=applied.version)


async def test(api: Api, request: web.Request) -> web.StreamResponse:
    """Creates a test event for this webhook only, and says whether it was delivered within `wait`."""
    name, by, wait_s = request.match_info["webhook"], request.query.get("by", ""), query_wait_s(request)
    command = TryWebhook(idempotency_key(request), name, now(), by)
    applied = await _execute(api, request, command, webhook_previews.of_test, "test_webhook")
    number, epoch = applied.value, _find(api, name).epoch
    assert isinstance(number, int)

    def is_passed() -> bool:
        webhook = api.state.webhooks.by_name.get(name)
        return webhook is None or webhook.delivered >= number

    await api.wait_until(is_passed, (ANY,), wait_s)
    answer = WebhookTested(number, _delivery_problem(api, _find(api, name), number, epoch))
    return api.reply(request, answer, version=applied.version)


def _delivery_problem(api: Api, webhook: Webhook, number: int, epoch: int) -> str:
    """Returns why an event that was made in this epoch of the webhook is not known to be delivered; else empty."""
    if webhook.delivered < number:
        waiting = counted(api.state.webhooks.undelivered(webhook.name), "event")
        return webhook.error or f"the receiver has not answered yet ({waiting} waiting)"
    if webhook.epoch != epoch:  # A replay can move past an event without delivering it.
        return "the webhook was changed or replayed meanwhile; test it again"
    return webhook.error if webhook.has_dropped and webhook.delivered == number else ""


_BY = PREVIEW_QUERY | {"by"}
ROUTES = (
    Route("GET", "/v1/webhooks", Permission.ADMIN, listing, Mode.READ, "List the webhooks", query=READ_QUERY,
          returns=WebhookList),
    Route("GET", "/v1/webhooks/{webhook}", Permission.ADMIN, show, Mode.READ, "Show a webhook and its deliveries",
          query=READ_QUERY, returns=WebhookView),
    Route("POST", "/v1/webhooks", Permission.ADMIN, add, Mode.WRITE, "Add a webhook; its secret is shown only once",
          query=PREVIEW_QUERY, body=_ADD, returns=WebhookSaved, status=201),
    Route("PATCH", "/v1/webhooks/{webhook}", Permission.ADMIN, change, Mode.WRITE, "Change a webhook",
          query=PREVIEW_QUERY, body=_CHANGE, returns=WebhookSaved),
    Route("DELETE", "/v1/webhooks/{webhook}", Permission.ADMIN, remove, Mode.WRITE, "Remove a webhook", query=_BY,
          returns=Empty),
    Route("POST", "/v1/webhooks/{webhook}/replay", Permission.ADMIN, replay, Mode.WRITE,
          "Deliver messages again, from an id on", query=PREVIEW_QUERY, body=_REPLAY, returns=WebhookView),
    Route("POST", "/v1/webhooks/{webhook}/test", Permission.ADMIN, test, Mode.WRITE, "Deliver a test event",
          query=_BY | {"wait"}, returns=WebhookTested),
)  # fmt: skip
