"""/v1/overview, /healthz, /readyz, and the status that masters exchange."""

from __future__ import annotations

import asyncio

import msgspec
from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.master_status import ask_status, own_status
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.hosts import view_of
from depalma.master.api.schemas import Health, MasterStatus, Overview, RatesView
from depalma.master.leader.known_masters import known_masters
from depalma.master.state.queries.events import events_after, newest
from depalma.master.state.queries.slots import slots_and_use
from depalma.model import MasterAddress, MasterView

#: A master with more committed entries than this still to apply is not ready.
READY_BACKLOG = 1000


async def status(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns this master's status to another master."""
    return api.reply(request, own_status(api))


async def master_views(api: Api) -> list[MasterView]:
    """Returns the status of all masters; one that does not answer in time is unreachable."""
    masters, applied = known_masters(api.state, api.services.config), api.services.replica.applied_index
    answers = await asyncio.gather(*(ask_status(api, master) for master in masters))
    leader = _of_leader(answers)
    if leader and leader.view.applied_index > applied and leader.masters not in ((), masters):
        masters = leader.masters  # The set of masters has just changed, and this follower has not applied that yet.
        answers = await asyncio.gather(*(ask_status(api, master) for master in masters))
    contacts = leader.contacts if leader else {}
    return [
        _unreachable(master, api.services.config.url(master), contacts.get(master.id))
        if answer is None
        else msgspec.structs.replace(answer.view, last_contact_s=contacts.get(master.id, answer.view.last_contact_s))
        for master, answer in zip(masters, answers, strict=True)
    ]


def _of_leader(answers: list[MasterStatus | None]) -> MasterStatus | None:
    """Returns the status of the leader in the highest term, since a deposed master may still claim to lead."""
    leaders = (answer for answer in answers if answer is not None and answer.view.role == "leader")
    return max(leaders, key=lambda answer: answer.view.term, default=None)


def _unreachable(master: MasterAddress, url: str, last_contact_s: float | None) -> MasterView:
    """Returns the view of a master that has not answered, with zeros for all that only it could tell."""
    return MasterView(
        id=master.id,
        url=url,
        role="unreachable",
        term=0,
        commit_index=0,
        applied_index=0,
        state_hash="",
        last_contact_s=last_contact_s,
        version="",
    )


async def overview(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns a summary of the cluster, for `top`."""
    services = api.services
    views = await master_views(api)
    state = api.state
    await api.totals.refresh(state)
    latest = newest(state)
    slots, used_slots = slots_and_use(state)
    return api.reply(
        request,
        Overview(
            cluster=services.config.cluster,
            leader=services.replica.leader_id or "",
            term=services.replica.term,
            index=state.version,
            masters=views,
            hosts=[view_of(api, host) for host in state.hosts.values()],
            tasks=dict(api.totals.tasks),
            jobs=dict(api.totals.jobs),
            rates=RatesView(services.rates.finished_per_s(), services.rates.submitted_per_s()),
            events=events_after(state, max(0, latest - 20), 20),
            slots=slots,
            used_slots=used_slots,
        ),
    )


async def healthy(api: Api, request: web.Request) -> web.StreamResponse:
    """Answers as long as the event loop runs."""
    return api.reply(request, Health(True))


async def ready(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns whether this master can serve: it knows a leader, can vote and is up to date."""
    replica = api.services.replica
    backlog = replica.commit_index - replica.applied_index
    if replica.leader_id is None:
        return api.reply(request, Health(False, "no leader is known"), status=503)
    if not replica.has_joined:
        return api.reply(request, Health(False, "it has not yet caught up with the other masters"), status=503)
    if backlog > READY_BACKLOG:
        return api.reply(request, Health(False, f"{backlog} entries are still to be applied"), status=503)
    return api.reply(request, Health(True))


ROUTES = (
    Route("GET", "/v1/overview", Permission.VIEW, overview, Mode.READ, "Show a summary of the cluster",
          query=READ_QUERY, returns=Overview),
    Route("GET", "/healthz", Permission.ANYBODY, healthy, Mode.LOCAL, "Check that the master is running",
          returns=Health),
    Route("GET", "/readyz", Permission.ANYBODY, ready, Mode.LOCAL, "Check that the master can serve requests",
          returns=Health, other_statuses=(503,)),
    Route("GET", "/internal/status", Permission.MASTER, status, Mode.LOCAL,
          "Status of this master, for the other masters", returns=MasterStatus),
)  # fmt: skip
