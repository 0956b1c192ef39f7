"""The routes that read and change hosts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from depalma.client.connecting.login import login_name
from depalma.client.http.transport import segment
from depalma.client.routes.plain import get, send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import (
        HostListJson,
        HostRemovalJson,
        HostsFoundJson,
        HostTasksJson,
        HostViewJson,
    )


def hosts(*, consistency: str | None = None) -> ApiCall[list[HostViewJson]]:
    """Returns all hosts. With the consistency `stale`, any master answers, even without a leader."""
    answer: HostListJson = yield from get("/v1/hosts", {"consistency": consistency})
    return answer["hosts"]


def host(name: str) -> ApiCall[HostViewJson]:
    """Returns one host. Errors: Rejected (unknown_host)."""
    return get(_path(name))


def host_when_drained(name: str, wait_s: float) -> ApiCall[HostViewJson]:
    """Returns a host as soon as it is drained, or as it is after `wait_s` seconds."""
    return get(_path(name), {"until": "drained"}, wait_s=wait_s)


def search(words: str, filters: Mapping[str, object]) -> ApiCall[HostsFoundJson]:
    """Returns the first hosts that match the words and the filters, and how many match in all."""
    return get("/v1/search/hosts", {"q": words or None, **filters})


def tasks_on(name: str) -> ApiCall[HostTasksJson]:
    """Returns the first tasks on a host, and how many it has in all."""
    return get(f"{_path(name)}/tasks")


def add(name: str, settings: Mapping[str, object]) -> ApiCall[HostViewJson]:
    """Adds a host. Errors: Rejected (name_taken, bad_field)."""
    return send("POST", "/v1/hosts", {"name": name, **settings})


def change(name: str, settings: Mapping[str, object]) -> ApiCall[HostViewJson]:
    """Changes the given settings of a host, and keeps the others."""
    return send("PATCH", _path(name), settings)


def remove(name: str, *, force: bool) -> ApiCall[HostRemovalJson]:
    """Removes a host. Errors: Rejected (host_busy) if it has running tasks, unless `force` is set."""
    return send("DELETE", _path(name), params={"force": force, "by": login_name()})


def change_owner_policy(name: str, fields: Mapping[str, object]) -> ApiCall[HostViewJson]:
    """Changes the given fields of a host's `OwnerPolicy`, and keeps the others."""
    return send("PATCH", f"{_path(name)}/owner", fields)


def remove_owner_policy(name: str) -> ApiCall[HostViewJson]:
    return send("DELETE", f"{_path(name)}/owner")


def drain(name: str, deadline_s: float | None, reason: str, *, keep_deadline: bool = False) -> ApiCall[HostViewJson]:
    """Stops placing tasks on a host. Tasks that still run there after `deadline_s` are stopped and requeued."""
    body = {"deadline_s": deadline_s, "reason": reason, "by": login_name()}
    # An upgrade drains hosts through masters of the previous release, which refuse fields that they do not know.
    return send("POST", f"{_path(name)}/drain", body | {"keep_deadline": True} if keep_deadline else body)


def undrain(name: str) -> ApiCall[HostViewJson]:
    """Lets tasks be placed on a drained host again."""
    return send("POST", f"{_path(name)}/undrain")


def declare_lost(name: str) -> ApiCall[object]:
    """Moves the tasks of a silent host without waiting for their leases to expire."""
    return send("POST", f"{_path(name)}/lost")


def pause(name: str, for_s: float | None) -> ApiCall[HostViewJson]:
    """Evicts the tasks of a host as if its owner were present, for `for_s` seconds or until `unpause`."""
    return send("POST", f"{_path(name)}/pause", {"for_s": for_s, "by": login_name()})


def unpause(name: str) -> ApiCall[HostViewJson]:
    """Ends a pause that was set through the masters. A pause that was set on the machine itself stays."""
    return send("POST", f"{_path(name)}/unpause")


def _path(name: str) -> str:
    return f"/v1/hosts/{segment(name)}"
