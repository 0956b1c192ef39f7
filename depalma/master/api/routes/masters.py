"""/v1/masters: list the masters, and add, move or remove them while the cluster runs."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable

from aiohttp import web

from depalma.consensus import Member, MembershipRefused
from depalma.consensus.membership import check_change
from depalma.master.api.context import Api, now
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, digest_of
from depalma.master.api.problems import Problem, bad_field, shown
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.cluster import master_views
from depalma.master.api.schemas import LeaderView, MasterList, MasterPlace, MasterPlaces, MasterToAdd, MasterToMove
from depalma.master.leader.change_notifier import LEADER
from depalma.master.leader.known_masters import known_masters
from depalma.master.state.commands import ChangeMasters, encode
from depalma.master.state.handlers.validation import name_problem
from depalma.model import MasterAddress
from depalma.model.api.previews import Preview
from depalma.model.machines.hosts import host_and_port
from depalma.model.text.amounts import counted

#: How long one request waits for a joining master to catch up; the client repeats it.
MOST_WAIT_S = 10.0
#: How long a new leader may take to become known after a transfer.
SEE_LEADER_S = 2.0
LOOK_S = 0.02
_ADD, _MOVE = BodyDecoder(MasterToAdd), BodyDecoder(MasterToMove)


async def listing(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the masters; works without a leader."""
    return api.reply(request, MasterList(await master_views(api)))


async def add(api: Api, request: web.Request) -> web.StreamResponse:
    """Adds a master that was started with `--join`; returns when it is a member. Repeating the request is harmless."""
    wanted: MasterToAdd = await api.parsed(request, _ADD)
    wrong = name_problem("id", wanted.id)
    if wrong is not None:
        raise Problem(wrong.code, wrong.message)
    if not 0 <= wanted.wait_s <= MOST_WAIT_S:
        raise bad_field("wait_s", wanted.wait_s, f"0 to {MOST_WAIT_S:g}")
    new = _checked(MasterAddress(wanted.id, wanted.host, wanted.port, wanted.raft_port))

    def is_new() -> bool:
        known = _masters(api).get(new.id)
        if known is not None and known != new:
            raise Problem("name_taken", f"there is a master {new.id} at {known.host}; to move it, change its address")
        return known is None

    async def preview() -> Preview:
        is_new()
        return _preview_of_place(api, new, "once it has caught up")

    await ask_first(api, request, preview, "change_masters")
    if is_new():
        await _change(api, request, {**_masters(api), new.id: new}, wanted.wait_s)
    return api.reply(request, _places(api), status=201)


async def move(api: Api, request: web.Request) -> web.StreamResponse:
    """Changes the address of a master, which must then be started there."""
    wanted: MasterToMove = await api.parsed(request, _MOVE)
    master = _find(api, request)
    new = _checked(
        MasterAddress(
            master.id,
            master.host if wanted.host is None else wanted.host,
            master.port if wanted.port is None else wanted.port,
            master.raft_port if wanted.raft_port is None else wanted.raft_port,
        )
    )

    async def preview() -> Preview:
        return _preview_of_place(api, new, "and must be started there")

    await ask_first(api, request, preview, "change_masters")
    if new != master:
        await _change(api, request, {**_masters(api), new.id: new}, MOST_WAIT_S)
    return api.reply(request, _places(api))


def _preview_of_place(api: Api, new: MasterAddress, condition: str) -> Preview:
    """Returns what giving a master its first or another address does. Errors: MembershipRefused."""
    before = _masters(api)
    after, digest = {**before, new.id: new}, digest_of(before)
    place = f"{host_and_port(new.host, new.port)} (Raft port {new.raft_port})"
    if after == before:
        return Preview(will_not=[f"{new.id} is a master at {place} already."], digest=digest)
    check_change(_members(before.values()), _members(after.values()), api.services.master_id)
    return Preview(will=[f"{new.id} will be a master at {place}, {condition}.", _tolerance(len(after))], digest=digest)


def _tolerance(masters: int) -> str:
    return f"The cluster then has {counted(masters, 'master')}, of which {(masters - 1) // 2 or 'none'} may fail."


async def remove(api: Api, request: web.Request) -> web.StreamResponse:
    """Removes a master. A leader that is to be removed hands over leadership first, and has the client ask again."""

    def staying() -> dict[str, MasterAddress]:
        master = _find(api, request)
        others = {name: known for name, known in _masters(api).items() if name != master.id}
        if not others:
            raise Problem("last_master", f"{master.id} is the only master; stop it instead")
        return others

    async def preview() -> Preview:
        will = [f"{_find(api, request).id} is no longer a master.", _tolerance(len(staying()))]
        return Preview(will=will, digest=digest_of(_masters(api)))  # Who leads is left out: the write changes it.

    await ask_first(api, request, preview, "change_masters")
    done = api.state.dedup.find("change_masters", idempotency_key(request))
    # The retry of a removal that has succeeded must not fail with `unknown_master`.
    if done is None or request.match_info["master"] in _masters(api):
        master, others = _find(api, request), staying()
        if master.id == api.services.master_id:
            successor = await api.services.replica.hand_over()
            raise Problem("no_leader", f"{master.id} has handed over to {successor}; ask again to have it removed")
        await _change(api, request, others, MOST_WAIT_S)
    return api.reply(request, _places(api))


async def transfer(api: Api, request: web.Request) -> web.StreamResponse:
    """Transfers leadership to a master."""
    target = _find(api, request).id
    replica = api.services.replica

    async def preview() -> Preview:
        digest = digest_of(_find(api, request))  # Who leads is left out, so that a repeated write passes.
        if target == api.services.master_id:
            return Preview(will_not=[f"{target} leads already."], digest=digest)
        return Preview(will=[f"{api.services.master_id} hands over to {target}. Running tasks go on."], digest=digest)

    await ask_first(api, request, preview, lambda: False)
    if target != api.services.master_id:
        await api.record("master.transfer", target)
        await replica.hand_over(target)
        deadline = time.monotonic() + SEE_LEADER_S
        while replica.leader_id != target:
            if time.monotonic() > deadline:
                leader = replica.leader_id or "nobody"
                raise Problem("transfer_failed", f"{target} did not become leader; {leader} leads now. Ask again")
            await api.services.notifier.wait((LEADER,), LOOK_S)
    return api.reply(request, LeaderView(target))


async def _change(api: Api, request: web.Request, masters: dict[str, MasterAddress], wait_s: float) -> None:
    """Makes `masters` the members of the Raft group. Retries for up to `wait_s` while another change is under way."""
    members = _members(masters.values())
    change = ChangeMasters(idempotency_key(request), tuple(masters.values()), now())
    command = encode(api.permitted(change), api.origin())
    deadline = time.monotonic() + wait_s
    while True:
        left_s = max(0.0, deadline - time.monotonic())
        try:
            await api.services.replica.change_members(members, command, timeout_s=left_s)
            return
        except MembershipRefused as error:
            if error.code != "busy" or not left_s:
                raise
            await asyncio.sleep(LOOK_S)


def _members(masters: Iterable[MasterAddress]) -> tuple[Member, ...]:
    return tuple(Member(id=m.id, host=m.host, raft_port=m.raft_port, port=m.port) for m in masters)


def _masters(api: Api) -> dict[str, MasterAddress]:
    return {master.id: master for master in known_masters(api.state, api.services.config)}


def _find(api: Api, request: web.Request) -> MasterAddress:
    name, masters = request.match_info["master"], _masters(api)
    if name not in masters:
        raise Problem("unknown_master", f"there is no master {shown(name)}; there are: {', '.join(masters)}")
    return masters[name]


def _checked(master: MasterAddress) -> MasterAddress:
    """Returns a master's address after validating its host and its two ports. Errors: Problem bad_field."""
    if not _is_host_name(master.host):
        raise bad_field("host", master.host, "a name or an address")
    for field, port in (("port", master.port), ("raft_port", master.raft_port)):
        if not 1 <= port <= 65535:
            raise bad_field(field, port, "1 to 65535")
    if master.port == master.raft_port:
        raise bad_field("raft_port", master.raft_port, "another port than `port`")
    return master


def _is_host_name(host: str) -> bool:
    """Returns whether this can be a name or an address, and nothing but the host part of a URL."""
    try:
        host.encode("idna")  # the first step of every look-up
    except UnicodeError:
        return False
    return 1 <= len(host) <= 255 and host.isprintable() and not set(" /?#@[]\\%") & set(host)


def _places(api: Api) -> MasterPlaces:
    """Returns the id, the API's URL and the Raft address of each master."""
    return MasterPlaces(
        [
            MasterPlace(m.id, api.services.config.url(m), host_and_port(m.host, m.raft_port))
            for m in known_masters(api.state, api.services.config)
        ]
    )


_LIST_QUERY = frozenset({"consistency"})  #: no `wait` and `index`: the list does not belong to one version of the state

ROUTES = (
    Route("GET", "/v1/masters", Permission.VIEW, listing, Mode.LOCAL, "List the masters", query=_LIST_QUERY,
          returns=MasterList),
    Route("POST", "/v1/masters", Permission.ADMIN, add, Mode.WRITE, "Add a master that was started with --join",
          query=PREVIEW_QUERY, body=_ADD, returns=MasterPlaces, status=201),
    Route("PATCH", "/v1/masters/{master}", Permission.ADMIN, move, Mode.WRITE, "Change the address of a master",
          query=PREVIEW_QUERY, body=_MOVE, returns=MasterPlaces),
    Route("DELETE", "/v1/masters/{master}", Permission.ADMIN, remove, Mode.WRITE, "Remove a master",
          query=PREVIEW_QUERY, returns=MasterPlaces),
    Route("POST", "/v1/masters/{master}/transfer", Permission.ADMIN, transfer, Mode.WRITE,
          "Transfer leadership to this master", query=PREVIEW_QUERY, returns=LeaderView),
)  # fmt: skip
