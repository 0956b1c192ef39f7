"""The routes that read and change groups of hosts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from depalma.client.http.transport import segment
from depalma.client.routes.plain import get, send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import GroupChangedJson, GroupListJson, GroupViewJson


def groups() -> ApiCall[list[GroupViewJson]]:
    answer: GroupListJson = yield from get("/v1/groups")
    return answer["groups"]


def set_hosts(name: str, hosts: Sequence[str]) -> ApiCall[GroupChangedJson]:
    """Replaces the hosts of a group. Errors: Rejected (unknown_host)."""
    return send("PUT", _path(name), {"hosts": hosts})


def add_hosts(name: str, hosts: Sequence[str]) -> ApiCall[GroupChangedJson]:
    """Adds hosts to a group, and creates the group if it is new."""
    return send("POST", f"{_path(name)}/hosts", {"hosts": hosts})


def remove_hosts(name: str, hosts: Sequence[str], *, force: bool) -> ApiCall[GroupChangedJson]:
    """Removes the hosts from a group, or all its hosts if none is named.

    Errors: Rejected (group_in_use) if the group would be empty while queued jobs need it, unless `force` is set.
    """
    return send("DELETE", _path(name), params={"force": force, "hosts": ",".join(hosts) or None})


def _path(name: str) -> str:
    return f"/v1/groups/{segment(name)}"
