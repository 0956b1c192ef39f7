"""/v1/order, /v1/limits, /v1/quotas, /v1/shares: fair share between users, and limits on running tasks."""

from __future__ import annotations

from aiohttp import web

from depalma.master.api.context import Api, now
from depalma.master.api.previews import PREVIEW_QUERY, execute_as_shown, refuse_if
from depalma.master.api.problems import accepted, bad_field
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.schemas import Empty, LimitToSet, OrderChange, QuotaToSet, ShareToSet
from depalma.master.api.setting_previews import of_settings
from depalma.master.state.commands import SetLimit, SetQuota, SetSchedulingPolicy, SetShare
from depalma.master.state.handlers.scheduling_policy import limit_problem, order_problem, quota_after, share_problem
from depalma.master.state.queue.concurrency_limits import EVERYBODY, KINDS
from depalma.master.state.queue.quotas import Holder
from depalma.master.state.queue.resource_requests import shown
from depalma.model.api.cluster_views import LimitView, OrderView, QuotaView, ShareView
from depalma.model.api.previews import Preview
from depalma.model.data.storage import STORAGE
from depalma.upgrades.stored_names import as_stored

_LIMIT = BodyDecoder(LimitToSet)
_QUOTA = BodyDecoder(QuotaToSet)
_SHARE = BodyDecoder(ShareToSet)
_ORDER = BodyDecoder(OrderChange)
_GO_ON = ("Running tasks go on.",)


def _quota_view(api: Api, holder: Holder) -> QuotaView:
    """Returns the quota that holds for a user, tag or group, and how much of each resource it is using."""
    quotas = api.state.quotas
    used = {name: shown(name, number) for name, number in quotas.used.get(holder, {}).items()}
    if STORAGE in quotas.of(holder):
        used[STORAGE] = api.services.blobs.ledger.of(holder).stored_bytes
    return QuotaView(kind=holder[0], name=holder[1], most=quotas.of(holder), used=used)


async def show(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows limits, quotas, the shares of users, and the settings of fair share."""
    state = api.state
    limits = [
        LimitView(kind=kind, name=name, limit=limit, tasks=state.limits.live(kind, name, state.shares))
        for kind in KINDS
        for name, limit in sorted(state.limits.of_kind(kind).items())
    ]
    quotas = [_quota_view(api, holder) for holder in sorted(state.quotas.most)]
    at = now()
    users = [
        ShareView(
            user=user.name,
            weight=user.weight,
            usage_s=state.shares.usage_at(user, at),
            slots=user.slots,
            tasks=user.tasks,
            waiting=sum(len(line.jobs) for line in state.ready.queues_of(user)),
        )
        for user in sorted(state.shares.by_user.values(), key=lambda each: each.name)
    ]
    view = OrderView(half_life_s=state.shares.half_life_s, age_s=state.age_s, limits=limits, users=users, quotas=quotas)
    return api.reply(request, view)


async def change(api: Api, request: web.Request) -> web.StreamResponse:
    """Changes the settings of fair share."""
    wanted: OrderChange = await api.parsed(request, _ORDER)
    command = SetSchedulingPolicy(idempotency_key(request), now(), wanted.half_life_s, wanted.age_s)

    def preview() -> Preview:
        refuse_if(order_problem(command))
        state = api.state
        values = {"half_life_s": (state.shares.half_life_s, wanted.half_life_s), "age_s": (state.age_s, wanted.age_s)}
        return of_settings("the queue", {name: pair for name, pair in values.items() if pair[1] is not None})

    applied = await execute_as_shown(api, request, command, preview, "set_order")
    return api.reply(request, Empty(), version=applied.version)


async def set_limit(api: Api, request: web.Request) -> web.StreamResponse:
    """Limits how many tasks of a `tag`, a `user` or a `group` run at once."""
    wanted: LimitToSet = await api.parsed(request, _LIMIT)
    return await _limit(api, request, wanted.limit)


async def remove_limit(api: Api, request: web.Request) -> web.StreamResponse:
    """Removes the limit of a tag, a user or a group."""
    return await _limit(api, request, None)


async def _limit(api: Api, request: web.Request, limit: int | None) -> web.StreamResponse:
    """Sets the limit on running tasks of the user, tag or group in the path. None removes it."""
    kind, name = request.match_info["kind"], request.match_info["name"]
    if kind not in KINDS:
        raise bad_field("kind", kind, ", ".join(KINDS))
    command = await as_stored(SetLimit(idempotency_key(request), kind, name, limit, now()), api.state)
    assert isinstance(command, SetLimit)

    def preview() -> Preview:
        refuse_if(limit_problem(api.state, command))
        present = api.state.limits.of_kind(kind).get(command.name)
        return of_settings(_named(kind, command.name), {"tasks at once": (present, limit)}, then=_GO_ON)

    applied = await execute_as_shown(api, request, command, preview, "set_limit")
    return api.reply(request, Empty(), version=applied.version)


def _named(kind: str, name: str) -> str:
    return "each user" if (kind, name) == ("user", EVERYBODY) else f"{kind} {name}"


async def set_quota(api: Api, request: web.Request) -> web.StreamResponse:
    """Sets or lifts the limits that the body names, and leaves the others."""
    wanted: QuotaToSet = await api.parsed(request, _QUOTA)
    most = {what: number for what, number in wanted.most.items() if number is not None}
    return await _quota(api, request, most, tuple(what for what in wanted.most if what not in most))


async def remove_quota(api: Api, request: web.Request) -> web.StreamResponse:
    """Removes the quota of a tag, a user or a group."""
    return await _quota(api, request, None, None)


async def _quota(
    api: Api, request: web.Request, most: dict[str, float] | None, lifted: tuple[str, ...] | None
) -> web.StreamResponse:
    """Changes the quota of the user, tag or group in the path, as `SetQuota` says. Replies with what holds then."""
    kind, name = request.match_info["kind"], request.match_info["name"]
    if kind not in KINDS:
        raise bad_field("kind", kind, ", ".join(KINDS))
    command = await as_stored(SetQuota(idempotency_key(request), kind, name, most, now(), lifted), api.state)
    assert isinstance(command, SetQuota)

    def preview() -> Preview:
        quotas, after = api.state.quotas, accepted(quota_after(api.state, command))
        holder = kind, command.name
        general = quotas.most.get((kind, EVERYBODY), {}) if kind == "user" and command.name != EVERYBODY else {}
        old, new = quotas.of(holder), general if after is None else after
        values: dict[str, tuple[object, object]] = {what: (old.get(what), new.get(what)) for what in sorted(old | new)}
        if general:
            values["follows that of each user"] = holder not in quotas.most, after is None
        return of_settings(f"the quota of {_named(kind, command.name)}", values, then=_GO_ON)

    applied = await execute_as_shown(api, request, command, preview, "set_quota")
    await api.services.blobs.ledger.refresh()  # A tag or a group has an account only while it has a quota.
    return api.reply(request, _quota_view(api, (kind, command.name)), version=applied.version)


async def set_share(api: Api, request: web.Request) -> web.StreamResponse:
    """Sets the weight of a user."""
    wanted: ShareToSet = await api.parsed(request, _SHARE)
    command = await as_stored(
        SetShare(idempotency_key(request), request.match_info["user"], wanted.weight, now()), api.state
    )
    assert isinstance(command, SetShare)

    def preview() -> Preview:
        refuse_if(share_problem(api.state, command))
        usage = api.state.shares.by_user.get(command.user)
        return of_settings(f"user {command.user}", {"weight": (1.0 if usage is None else usage.weight, wanted.weight)})

    applied = await execute_as_shown(api, request, command, preview, "set_share")
    return api.reply(request, Empty(), version=applied.version)


ROUTES = (
    Route("GET", "/v1/order", Permission.VIEW, show, Mode.READ, "Show limits, shares and ageing", query=READ_QUERY,
          returns=OrderView),
    Route("PATCH", "/v1/order", Permission.ADMIN, change, Mode.WRITE, "Change the half-life of usage, and ageing",
          query=PREVIEW_QUERY, body=_ORDER, returns=Empty),
    Route("PUT", "/v1/limits/{kind}/{name}", Permission.ADMIN, set_limit, Mode.WRITE,
          "Limit the tasks of a tag, a user or a group", query=PREVIEW_QUERY, body=_LIMIT, returns=Empty),
    Route("DELETE", "/v1/limits/{kind}/{name}", Permission.ADMIN, remove_limit, Mode.WRITE, "Remove a limit",
          query=PREVIEW_QUERY, returns=Empty),
    Route("PUT", "/v1/quotas/{kind}/{name}", Permission.ADMIN, set_quota, Mode.WRITE,
          "Limit the resources that tasks of a tag, a user or a group use together", query=PREVIEW_QUERY, body=_QUOTA,
          returns=QuotaView),
    Route("DELETE", "/v1/quotas/{kind}/{name}", Permission.ADMIN, remove_quota, Mode.WRITE, "Remove a quota",
          query=PREVIEW_QUERY, returns=QuotaView),
    Route("PUT", "/v1/shares/{user}", Permission.ADMIN, set_share, Mode.WRITE, "Set the weight of a user",
          query=PREVIEW_QUERY, body=_SHARE, returns=Empty),
)  # fmt: skip
