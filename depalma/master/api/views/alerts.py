"""/v1/alerts: what is wrong with the cluster now, in a few sentences. The web UI shows them above every view."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Literal

from aiohttp import web
from msgspec import Struct

from depalma.master.api.context import Api
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.cluster import master_views
from depalma.master.state.hosts import Host
from depalma.master.state.queries.schedule_obstacles import schedule_obstacle
from depalma.master.state.queries.waits import awaiting_room_by_user
from depalma.model import MasterView
from depalma.model.text.amounts import counted

#: The states of hosts that raise an alert. `down` and `drained` do not, because they are intended.
_TROUBLED = frozenset({"suspect", "lost", "lagging", "kicked"})
_MAX_NAMES = 3


class Alert(Struct, frozen=True):
    about: Literal["masters", "backups", "hosts", "copies", "room", "schedules"]
    critical: bool  #: work has stopped, or one more failure would stop it
    text: str


class Alerts(Struct, frozen=True):
    alerts: list[Alert]


async def alerts(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists what is wrong with the cluster."""
    masters = await master_views(api)
    await api.state_at_rest()
    found = [*of_masters(masters), *_of_hosts(api.state.hosts.values()), *_of_copies(api), *_of_room(api)]
    return api.reply(request, Alerts([*found, *_of_schedules(api)]))


def of_masters(masters: Sequence[MasterView]) -> Iterator[Alert]:
    """Yields the alerts about masters and their backups."""
    silent = [master.id for master in masters if master.role == "unreachable"]
    if silent:
        majority = len(masters) // 2 + 1
        spare = len(masters) - len(silent) - majority
        if spare < 0:
            effect = "Nothing can change until a majority is back."
        elif spare == 0:
            effect = "If one more fails, the cluster stops."
        else:
            effect = f"The cluster can lose {spare} more."
        yield Alert("masters", spare <= 0, f"{_named('Master', silent)} cannot be reached. {effect}")
    unsaved = [one.id for one in masters if one.backup and (one.backup.problem or one.backup.copy_problem)]
    if unsaved:
        yield Alert("backups", False, f"{_named('Master', unsaved)} could not save the latest backup.")


def _of_hosts(hosts: Collection[Host]) -> Iterator[Alert]:
    """Yields an alert if some hosts have a fault. It is critical if no host at all is up."""
    troubled = sorted(host.name for host in hosts if host.shown_state in _TROUBLED)
    if hosts and all(host.shown_state in _TROUBLED or host.shown_state == "down" for host in hosts):
        yield Alert("hosts", True, "No host is up, so no task can start.")
    elif troubled:
        yield Alert("hosts", False, f"{_named('Host', troubled)} cannot take work because of a fault.")


def _of_copies(api: Api) -> Iterator[Alert]:
    """Yields an alert if blobs that only hosts keep have too few copies, or none on a connected host."""
    if not api.leads:
        return  # Only a leader knows what the hosts keep.
    copies = api.services.blobs.copies
    short = [digest for digest in copies.required if copies.count(digest) < copies.wanted]
    if not all(map(copies.durable_holders, short)):
        yield Alert("copies", True, "Some data is on no master and no connected host.")
    elif short:
        yield Alert("copies", False, "Some data has too few copies.")


def _of_room(api: Api) -> Iterator[Alert]:
    """Yields an alert if ended tasks wait for room in the blob store to save their results."""
    if tasks := awaiting_room_by_user(api.state).total():
        yield Alert("room", True, f"The store has no room for the results of {counted(tasks, 'ended task')}.")


def _of_schedules(api: Api) -> Iterator[Alert]:
    """Yields an alert if schedules skip their runs until a person acts."""
    state, is_private = api.state, api.services.config.settings.others == "list"
    names = sorted(one.name for one in state.schedules.values() if schedule_obstacle(state, one, is_private=is_private))
    if names:
        yield Alert("schedules", False, f"{_named('Schedule', names)} will not run until somebody acts.")


def _named(noun: str, names: list[str]) -> str:
    """Returns a phrase such as `Hosts a, b and c`, shortened if there are many names."""
    if len(names) == 1:
        return f"{noun} {names[0]}"
    if len(names) > _MAX_NAMES:
        return f"{noun}s {', '.join(names[:_MAX_NAMES])} and {len(names) - _MAX_NAMES} more"
    return f"{noun}s {', '.join(names[:-1])} and {names[-1]}"


ROUTES = (
    Route("GET", "/v1/alerts", Permission.VIEW, alerts, Mode.READ, "List what is wrong with the cluster",
          query=READ_QUERY, returns=Alerts),
)  # fmt: skip
