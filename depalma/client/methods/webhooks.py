"""Methods of both clients about webhooks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypedDict, Unpack

from depalma.client.api_call import ApiCall, api_method
from depalma.client.decoding import decoded, decoded_rows
from depalma.client.routes import webhooks as webhook_routes
from depalma.client.submission.job_fields import texts
from depalma.model import WebhookView
from depalma.model.api.views import WebhookSaved


class WebhookOptions(TypedDict, total=False):
    """Settings of a webhook. A setting that is not given keeps its value, or has its default in a new webhook."""

    kinds: Sequence[str]  #: of events: `job.finished` (the default), `task.*`, `*`
    jobs: Sequence[int]  #: only events of these jobs; empty = of any
    tags: Sequence[str]  #: only events of jobs with one of these tags
    users: Sequence[str]  #: only events of jobs of these users
    keep: int  #: how many of the latest events are kept, delivered or not


class WebhookMethods:
    """Webhooks, which send events to other programs."""

    @api_method
    def webhooks(self) -> ApiCall[list[WebhookView]]:
        """Returns the webhooks."""
        return decoded_rows((yield from webhook_routes.webhooks()), WebhookView)

    @api_method
    def webhook(self, name: str) -> ApiCall[WebhookView]:
        """Returns one webhook, and which events it has delivered."""
        return decoded((yield from webhook_routes.webhook(name)), WebhookView)

    @api_method
    def add_webhook(self, name: str, url: str, **options: Unpack[WebhookOptions]) -> ApiCall[WebhookSaved]:
        """Adds a webhook: events go to `url`, signed with the secret in the answer, which is not shown again."""
        return decoded((yield from webhook_routes.add(name, url, _checked(options))), WebhookSaved)

    @api_method
    def set_webhook(
        self, name: str, *, url: str | None = None, new_secret: bool = False, **options: Unpack[WebhookOptions]
    ) -> ApiCall[WebhookSaved]:
        """Changes the given settings; event ids continue, and undelivered events stay queued."""
        settings = {"url": url, **_checked(options)}
        return decoded((yield from webhook_routes.change(name, settings, new_secret=new_secret)), WebhookSaved)

    @api_method
    def remove_webhook(self, name: str) -> ApiCall[None]:
        """Removes a webhook and its undelivered events."""
        yield from webhook_routes.remove(name)

    @api_method
    def replay_webhook(self, name: str, from_id: int, *, skip: bool = False) -> ApiCall[WebhookView]:
        """Delivers events again, from this id on. With `skip`, `from_id` may lie after undelivered events: they are
        left out."""
        return decoded((yield from webhook_routes.replay(name, from_id, skip=skip)), WebhookView)

    @api_method
    def test_webhook(self, name: str) -> ApiCall[int]:
        """Sends a test event to this webhook only; returns its id."""
        return (yield from webhook_routes.send_test_event(name))["id"]


def _checked(options: WebhookOptions) -> dict[str, Any]:
    """Returns the options as fields of a request, after checking that the lists of names are lists of strings."""
    checked: dict[str, Any] = dict(options)
    for key in ("kinds", "tags", "users"):
        if key in checked:
            checked[key] = texts(key, checked[key])
    return checked
