"""The routes of webhooks, which send events to other programs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from depalma.client.connecting.login import login_name
from depalma.client.http.transport import segment
from depalma.client.routes.plain import get, send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import WebhookListJson, WebhookSavedJson, WebhookTestedJson, WebhookViewJson


def webhooks() -> ApiCall[list[WebhookViewJson]]:
    answer: WebhookListJson = yield from get("/v1/webhooks")
    return answer["webhooks"]


def webhook(name: str) -> ApiCall[WebhookViewJson]:
    return get(_path(name))


def add(name: str, url: str, settings: Mapping[str, object]) -> ApiCall[WebhookSavedJson]:
    """Adds a webhook. The answer has the secret that signs its events, which cannot be read again."""
    return send("POST", "/v1/webhooks", {"name": name, "url": url, "by": login_name(), **settings})


def change(name: str, settings: Mapping[str, object], *, new_secret: bool) -> ApiCall[WebhookSavedJson]:
    """Changes the given settings of a webhook, and keeps the others. The answer has a secret only if that is new."""
    return send("PATCH", _path(name), {"new_secret": new_secret, "by": login_name(), **settings})


def remove(name: str) -> ApiCall[object]:
    """Removes a webhook and its undelivered events."""
    return send("DELETE", _path(name), params={"by": login_name()})


def replay(name: str, from_id: int, *, skip: bool) -> ApiCall[WebhookViewJson]:
    """Delivers events again from `from_id` on. With `skip`, undelivered events before that id are left out."""
    return send("POST", f"{_path(name)}/replay", {"from": from_id, "skip": skip, "by": login_name()})


def send_test_event(name: str, wait_s: float = 0.0) -> ApiCall[WebhookTestedJson]:
    """Queues a test event for this webhook only, and returns its id and whether it was delivered within `wait_s`."""
    params = {"by": login_name(), "wait": f"{wait_s:.3f}s"}
    return send("POST", f"{_path(name)}/test", params=params, extra_time_s=wait_s)


def _path(name: str) -> str:
    return f"/v1/webhooks/{segment(name)}"
