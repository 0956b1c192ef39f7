"""The routes that read and change the set of masters, and the overview of the cluster."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from depalma.client.http.transport import segment
from depalma.client.routes.plain import get, send
from depalma.errors import Rejected

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import LeaderViewJson, MasterListJson, MasterPlacesJson, OverviewJson

#: Each master answers this path itself, with status 200 if it is ready. Callers ask one master and do not fail over.
READY_PATH = "/readyz"
#: One request waits this long for a joining master to catch up. It is then repeated, because the leader may be dead.
_WAIT_S = 5.0
#: The codes of refusals that are temporary, so that the request is worth a retry.
_NOT_YET = frozenset({"not_ready", "busy"})


def masters(*, consistency: str | None = None) -> ApiCall[MasterListJson]:
    """Returns all masters, reachable or not."""
    return get("/v1/masters", {"consistency": consistency})


def overview(*, consistency: str | None = None) -> ApiCall[OverviewJson]:
    """Returns the masters, the hosts, the counts of jobs and tasks, and the latest events in one answer."""
    return get("/v1/overview", {"consistency": consistency})


def add(master_id: str, host: str, *, port: int, raft_port: int, timeout_s: float) -> ApiCall[None]:
    """Adds a master that was started with `--join`, and returns when it has caught up and may vote.

    Errors: Rejected, with the code not_ready if that takes longer than `timeout_s`.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        wait_s = max(0.0, min(_WAIT_S, deadline - time.monotonic()))
        body = {"id": master_id, "host": host, "port": port, "raft_port": raft_port, "wait_s": wait_s}
        try:
            yield from send("POST", "/v1/masters", body, extra_time_s=wait_s)
            return
        except Rejected as error:
            if error.code not in _NOT_YET or time.monotonic() >= deadline:
                raise


def move(master_id: str, host: str | None, port: int | None, raft_port: int | None) -> ApiCall[MasterPlacesJson]:
    """Changes the address of a master. The parts that are None keep their values."""
    address = {"host": host, "port": port, "raft_port": raft_port}
    changed = {name: value for name, value in address.items() if value is not None}
    return send("PATCH", _path(master_id), changed, extra_time_s=2 * _WAIT_S)


def remove(master_id: str) -> ApiCall[MasterPlacesJson]:
    """Removes a master. If it is the leader, it hands over the leadership first."""
    return send("DELETE", _path(master_id), extra_time_s=2 * _WAIT_S)


def transfer(master_id: str) -> ApiCall[LeaderViewJson]:
    """Makes a master the leader. Errors: Rejected (transfer_failed)."""
    return send("POST", f"{_path(master_id)}/transfer", extra_time_s=_WAIT_S)


def _path(master_id: str) -> str:
    return f"/v1/masters/{segment(master_id)}"
