"""The routes of schedules."""

from __future__ import annotations

from typing import TYPE_CHECKING

from depalma.client.http.transport import segment
from depalma.client.routes.blobs import MakeBody, post_with_blobs
from depalma.client.routes.plain import get, send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import ScheduleListJson, ScheduleViewJson

_PATH = "/v1/schedules"


def add(make_body: MakeBody) -> ApiCall[ScheduleViewJson]:
    """Adds a schedule. The body has `name`, `cron`, `zone`, `catch_up`, `overlap`, `by`, and a spec as `job`."""
    view: ScheduleViewJson = (yield from post_with_blobs(_PATH, make_body)).json()
    return view


def schedules() -> ApiCall[list[ScheduleViewJson]]:
    answer: ScheduleListJson = yield from get(_PATH)
    return answer["schedules"]


def schedule(name: str) -> ApiCall[ScheduleViewJson]:
    return get(f"{_PATH}/{segment(name)}")


def remove(name: str) -> ApiCall[None]:
    """Removes a schedule. The jobs that it has submitted stay."""
    yield from send("DELETE", f"{_PATH}/{segment(name)}")
