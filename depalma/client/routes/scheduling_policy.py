"""The routes of the scheduling policy: limits, quotas, fair shares and ageing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from depalma.client.http.transport import segment
from depalma.client.routes.plain import get, send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import OrderViewJson, QuotaViewJson


def policy(*, consistency: str | None = None) -> ApiCall[OrderViewJson]:
    """Returns the policy, and how much each user, limit and quota has in use."""
    return get("/v1/order", {"consistency": consistency})


def change(*, half_life_s: float | None = None, age_s: float | None = None) -> ApiCall[object]:
    """Changes how fast past usage decays, and when a waiting low priority gets a task. None keeps a value."""
    values = {"half_life_s": half_life_s, "age_s": age_s}
    return send("PATCH", "/v1/order", {name: value for name, value in values.items() if value is not None})


def set_limit(kind: str, name: str, limit: int | None) -> ApiCall[object]:
    """Limits how many tasks of a tag, user or group run at once. None removes the limit."""
    path = f"/v1/limits/{segment(kind)}/{segment(name)}"
    return send("DELETE", path) if limit is None else send("PUT", path, {"limit": limit})


def set_quota(kind: str, name: str, most: Mapping[str, float | None] | None) -> ApiCall[QuotaViewJson]:
    """Sets some limits of a quota, or with None lifts them or all of it. Returns the quota that holds then."""
    path = f"/v1/quotas/{segment(kind)}/{segment(name)}"
    return send("DELETE", path) if most is None else send("PUT", path, {"most": dict(most)})


def set_share(user: str, weight: float) -> ApiCall[object]:
    """Sets a user's weight. Within one priority, users get slots in proportion to their weights."""
    return send("PUT", f"/v1/shares/{segment(user)}", {"weight": weight})
