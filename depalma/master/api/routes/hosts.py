"""/v1/hosts, /v1/groups, /v1/load, /v1/ps: the workstations, and their settings."""

from __future__ import annotations

import contextlib
import time

import msgspec
from aiohttp import web
from msgspec.structs import replace

from depalma.common.blob_files.errors import BadBlob
from depalma.common.event_loop import in_slices
from depalma.master.api import host_previews
from depalma.master.api.context import Api, now
from depalma.master.api.permissions import check_job, manages_host
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, digest_of, execute_as_shown, refuse_if
from depalma.master.api.problems import Problem, accepted, bad_field, shown
from depalma.master.api.request_parsing import (
    BodyDecoder,
    duration_s,
    idempotency_key,
    query_choice,
    query_flag,
    query_wait_s,
)
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.jobs import find_job
from depalma.master.api.routes.users import known_user
from depalma.master.api.schemas import (
    DrainToBegin,
    Empty,
    GroupChanged,
    GroupHosts,
    GroupList,
    HostChange,
    HostList,
    HostToAdd,
    LoadList,
    OwnerChange,
    PauseToBegin,
)
from depalma.master.api.setting_previews import of_settings
from depalma.master.leader.change_notifier import HOSTS
from depalma.master.state.commands import (
    AddHost,
    AddToGroup,
    Applied,
    DrainHost,
    HostLost,
    PauseHost,
    RemoveGroup,
    RemoveHost,
    SetGroup,
    SetHost,
    SetHostUser,
    SetOwner,
    UndrainHost,
    UnpauseHost,
)
from depalma.master.state.handlers.draining import host_to_drain
from depalma.master.state.handlers.groups import members, members_after
from depalma.master.state.handlers.host_lifecycle import new_host_problem
from depalma.master.state.handlers.host_settings import changes_of_host, host_that_stays, host_to_remove
from depalma.master.state.handlers.owners import policy_after
from depalma.master.state.handlers.users import pause_problem
from depalma.master.state.handlers.validation import range_problem
from depalma.master.state.hosts import Host
from depalma.master.state.queries.lasting_jobs import all_unstored_files, kept_jobs
from depalma.master.state.queries.views import host_view
from depalma.model import HostView, LoadHistory
from depalma.model.api.previews import Preview
from depalma.model.api.views import GroupView, HostLoad, HostRemoval, Processes
from depalma.model.machines.hosts import AGENT_WAITS, DATA_LEFT, HELD_LEFT, HostProblem
from depalma.model.machines.lease import outlives_agent
from depalma.model.protocols.blobs import POLL_S, MeasureFiles
from depalma.model.text.id_lists import ids_text

#: How long hosts may take to answer: together with the rest of the request, less than a second.
ASK_S = 0.8
HISTORY_S = 3600.0  #: what agents keep
MAX_DEADLINE_S = 366 * 86_400.0
_COPIES_POLL_S = 0.2
_HAS_HELD = "has checkpoints that are held after the restore and cannot move (depalmactl doctor lists them)"
_NEWER = "checkpoints that are newer than the restored backup"
_ADD = BodyDecoder(HostToAdd)
_CHANGE = BodyDecoder(HostChange)
_DRAIN = BodyDecoder(DrainToBegin)
_PAUSE = BodyDecoder(PauseToBegin)
_HOSTS = BodyDecoder(GroupHosts)
_OWNER = BodyDecoder(OwnerChange)


def state_of(api: Api, host: Host) -> str:
    """Returns the state that a host's view has, without making the view. It drains while its data are needed."""
    return "draining" if _copies_obstacle(api, host) else host.shown_state


def brief_view_of(api: Api, host: Host) -> HostView:
    """Returns a host with its load and last contact, which only the leader knows."""
    sessions = api.services.sessions
    view = host_view(api.state, host, sessions.load_of(host.name), sessions.last_seen_s(host.name))
    obstacle = _copies_obstacle(api, host)
    return replace(view, state="draining", reason=f"{view.reason}; {obstacle}") if obstacle else view


def view_of(api: Api, host: Host) -> HostView:
    """Returns a host, also with its problems, the commands that outlive its agent, and what the caller can do."""
    sessions, view = api.services.sessions, brief_view_of(api, host)
    problems = sessions.health.problems_of(host.name)
    if advice := sessions.waiting_agent(host.name):
        problems = (HostProblem(AGENT_WAITS, advice), *problems)
    return replace(view, problems=problems, outliving=_outliving(api, host), actions=_actions(api, host))


def _actions(api: Api, host: Host) -> tuple[str, ...]:
    """Returns what the caller can do to a host now, without what would change nothing."""
    is_admin = api.caller.role in Permission.ADMIN.roles
    may_change = manages_host(api.caller, host) and not host.removing
    possible = {
        "drain": may_change,  # again, to change the deadline
        "undrain": may_change and host.drain is not None,
        "pause": may_change,
        "unpause": may_change and _is_paused(host),
        "owner": may_change,
        "lost": is_admin and _is_silent(api, host),
        "remove": is_admin and not host.removing,
    }
    return tuple(action for action, is_possible in possible.items() if is_possible)


def _is_silent(api: Api, host: Host) -> bool:
    """Returns whether a host may be declared lost. A suspect one may also be merely unhealthy, and be heard."""
    return host.state == "suspect" and not api.services.sessions.is_heard(host.name)


def _copies_obstacle(api: Api, host: Host) -> str:
    """Returns why a draining host without tasks is still needed for its blobs; empty if it is not.

    Only the leader knows where the copies are. A drained host is needed again if another holder is lost afterwards.
    """
    blobs = api.services.blobs
    if host.drain is None or not blobs.leads or host.attempts or host.state in ("lost", "down"):
        return ""
    return blobs.copies.drain_obstacle(host.name)


async def _view_of_drain(api: Api, name: str) -> HostView:
    """Returns the view of a draining host, with a problem added for each kind of data that cannot be moved off it.

    Finding that data looks at all blobs on hosts, which is too slow for lists of hosts.
    """
    blobs = api.services.blobs
    problems = [HostProblem(HELD_LEFT, f"it {_HAS_HELD}")] if await blobs.restore_hold.holds_checkpoint_on(name) else []
    if blobs.restore_hold.may_hold_on_absent(name):
        problems.append(HostProblem(HELD_LEFT, f"it may have {_NEWER}; start its agent before you wipe it"))
    host = find_host(api, name)
    is_away = host.drain is not None and host.state in ("lost", "down")
    if blobs.leads and is_away and (obstacle := blobs.copies.drain_obstacle(name)):
        problems.append(HostProblem(DATA_LEFT, obstacle))
    view = view_of(api, host)
    return replace(view, problems=(*problems, *view.problems))


async def _look_for_missing_data(api: Api, name: str) -> None:
    """Updates the leader's list of blobs that the masters lack, before a host is drained or removed.

    This is needed only if the host cannot report what it keeps, or if this leader has not made the list yet.
    """
    blobs = api.services.blobs
    if blobs.leads and (name in blobs.hosts.absent("") or not blobs.copies.knows_missing_data):
        await blobs.master_copies.review_all()


def _outliving(api: Api, host: Host) -> int:
    """Returns how many of a host's running tasks would go on while its agent is replaced."""
    return sum(count for job, count in host.by_job.items() if outlives_agent(api.state.jobs[job].spec))


async def listing(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the hosts, each with its state and load."""
    return api.reply(request, HostList([view_of(api, host) for host in api.state.hosts.values()]))


def find_host(api: Api, name: str) -> Host:
    """Returns the host of a name. Errors: Problem unknown_host."""
    host = api.state.hosts.get(name)
    if host is None:
        names = ", ".join(list(api.state.hosts)[:20]) or "none"
        raise Problem("unknown_host", f"there is no host {shown(name)}; there are: {names}")
    return host


async def show(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows a host. With `until=drained`, waits for that first, for up to `wait`."""
    name = request.match_info["host"]
    find_host(api, name)
    if query_choice(request, "until", ("drained",)):

        def ready() -> bool:
            host = api.state.hosts.get(name)
            return host is None or host.drain is None or host.drain.done_at is not None

        deadline_s = time.monotonic() + query_wait_s(request)
        await api.wait_until(ready, (HOSTS,), query_wait_s(request))
        while _copies_obstacle(api, find_host(api, name)) and time.monotonic() < deadline_s:
            await api.wait_until(bool, (), _COPIES_POLL_S)  # a pause that fails if this master stops leading
        await _look_for_missing_data(api, name)
        return api.reply(request, await _view_of_drain(api, name))
    return api.reply(request, view_of(api, find_host(api, name)))


def _hosts_by_group(api: Api) -> dict[str, list[Host]]:
    found: dict[str, list[Host]] = {}
    for host in api.state.hosts.values():
        for group in host.groups:
            found.setdefault(group, []).append(host)
    return dict(sorted(found.items()))


def _group(name: str, hosts: list[Host]) -> GroupView:
    """Returns the view of a group of hosts. Only hosts that take work count towards its free slots."""
    free = sum(max(0, int(host.slots - host.used)) for host in hosts if host.takes_work)
    return GroupView(name, tuple(host.name for host in hosts), sum(host.slots for host in hosts), free)


async def groups(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the groups, with their hosts and free slots."""
    return api.reply(request, GroupList([_group(name, hosts) for name, hosts in _hosts_by_group(api).items()]))


async def group(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows a group, with its hosts and free slots."""
    name, by_group = request.match_info["group"], _hosts_by_group(api)
    if name not in by_group:
        names = ", ".join(list(by_group)[:20]) or "none"
        raise Problem("unknown_group", f"there is no group {shown(name)}; there are: {names}")
    return api.reply(request, _group(name, by_group[name]))


async def load(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows the measured load of every host or of one; with `history=5m`, also that of up to the last hour."""
    name, last = request.query.get("host"), request.query.get("history")
    last_s = None if last is None else duration_s(last, "history", most_s=HISTORY_S)
    hosts = list(api.state.hosts.values()) if name is None else [find_host(api, name)]
    views = [view_of(api, host) for host in hosts]
    histories: dict[str, LoadHistory] = {}
    missing: list[str] = []
    if last_s is not None:
        names = [view.name for view in views]
        histories, missing = await api.services.sessions.queries.load_history(names, last_s, ASK_S)
    rows = [HostLoad(v.name, v.state, v.slots, v.running, v.load, histories.get(v.name)) for v in views]
    return api.reply(request, LoadList(rows, missing))


async def processes(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the processes of tasks, as their hosts report them."""
    text = request.query.get("job")
    job = find_job(api, text).id if text is not None else None
    if job is not None:
        check_job(api.caller, Permission.OUTPUT, api.state.jobs[job])
    host = find_host(api, request.query["host"]).name if "host" in request.query else ""
    found, missing = await api.services.sessions.queries.processes(job, ASK_S, host)
    return api.reply(request, Processes(tuple(found), tuple(missing)))


async def add(api: Api, request: web.Request) -> web.StreamResponse:
    """Adds a host; its agent may connect before or after."""
    wanted: HostToAdd = await api.parsed(request, _ADD)
    _check_labels(wanted.labels)
    command = AddHost(
        idempotency_key(request), wanted.name, wanted.groups, wanted.labels, wanted.priority, wanted.slots,
        wanted.gpus, now(), from_file=False, resources=wanted.resources,
    )  # fmt: skip

    def preview() -> Preview:
        refuse_if(new_host_problem(api.state, command))
        return Preview(will=[f"{wanted.name} is added, and gets tasks once its agent connects."], digest=digest_of())

    applied = await execute_as_shown(api, request, command, preview, "add_host")
    return _host(api, request, wanted.name, applied, status=201, headers={"Location": f"/v1/hosts/{wanted.name}"})


async def change(api: Api, request: web.Request) -> web.StreamResponse:
    """Changes the given settings of a host."""
    name = request.match_info["host"]
    wanted: HostChange = await api.parsed(request, _CHANGE)
    labels = {key: value for key, value in wanted.labels.items() if value is not None}
    _check_labels(labels)
    dropped = tuple(key for key, value in wanted.labels.items() if value is None)
    if wanted.person:
        known_user(api, wanted.person, "person")  # before anything else is changed
    key, applied = idempotency_key(request), Applied(None, api.state.version)
    numbers = wanted.priority, wanted.slots, wanted.gpus
    command = SetHost(key, name, now(), wanted.groups, *numbers, labels, dropped, wanted.resources)

    async def preview() -> Preview:
        changes, host = accepted(changes_of_host(api.state, command)), api.state.hosts[name]
        changes["person"] = host.person, host.person if wanted.person is None else wanted.person
        return of_settings(f"host {name}", changes, host.added_at, then=["Running tasks go on."])

    def is_repeated() -> bool:
        return any(api.state.dedup.peek(kind, key) for kind in ("set_host", "host.set_person"))

    await ask_first(api, request, preview, is_repeated)
    if wanted.person is None or wanted != HostChange(person=wanted.person):
        applied = await api.execute(command)
    if wanted.person is not None and api.state.users.by_name:
        applied = await api.execute(SetHostUser(key, name, wanted.person, now()))
    return _host(api, request, name, applied)


async def set_owner(api: Api, request: web.Request) -> web.StreamResponse:
    """Changes the given settings of a host's owner policy."""
    name = request.match_info["host"]
    wanted: OwnerChange = await api.parsed(request, _OWNER)
    changes = {field: value for field, value in msgspec.structs.asdict(wanted).items() if value is not msgspec.UNSET}
    return await _change_owner(api, request, SetOwner(idempotency_key(request), name, changes, now()))


async def reset_owner(api: Api, request: web.Request) -> web.StreamResponse:
    """Removes the owner policy of a host."""
    name = request.match_info["host"]
    return await _change_owner(api, request, SetOwner(idempotency_key(request), name, {}, now(), anew=True))


async def _change_owner(api: Api, request: web.Request, command: SetOwner) -> web.StreamResponse:
    def preview() -> Preview:
        policy, kept_cards = accepted(policy_after(api.state, command))
        host = api.state.hosts[command.host]
        return host_previews.of_owner_policy(api.state, host, policy, kept_cards, is_paused=_is_paused(host))

    return _host(api, request, command.host, await execute_as_shown(api, request, command, preview, "set_owner"))


async def remove(api: Api, request: web.Request) -> web.StreamResponse:
    """Removes a host. Without `force=1`, refuses one with tasks, the last copy of data, or held checkpoints."""
    name, by = request.match_info["host"], request.query.get("by", "")
    force = query_flag(request, "force")
    command = RemoveHost(idempotency_key(request), name, force, now(), by)

    async def preview() -> Preview:
        has_held = await api.services.blobs.restore_hold.holds_checkpoint_on(name)
        lost = [f"{name} {_HAS_HELD}."] * has_held
        if kept := await _kept_jobs_with_files_on(api, name):
            lost.append(f"{name} has files of kept jobs that are not stored (ids: {ids_text(kept)}).")
        lost += [f"{name} may have {kind}." for kind in _data_at_risk(api, name)]
        return host_previews.of_removal(api.state, accepted(host_to_remove(api.state, command)), lost)

    await _look_for_missing_data(api, name)
    async with api.removing_host:
        if not force:
            await _check_removal(api, name)
        await ask_first(api, request, preview, "remove_host")
        kinds = " and ".join(_data_at_risk(api, name))
        advice = "before you wipe it, add it again, start its agent, and see depalmactl doctor"
        warning = kinds and f"host {name} may have {kinds}; {advice}"
        applied = await api.execute(replace(command, at=now()))
    assert isinstance(applied.value, int)
    return api.reply(request, HostRemoval(not applied.value, applied.value, warning), version=applied.version)


async def _check_removal(api: Api, name: str) -> None:
    """Refuses to remove a host that has data which exists nowhere else.

    That is the last copy of a blob, files of a kept job, or checkpoints that are newer than a restored backup and are
    protected (held) there.

    Errors: Problem.
    """
    blobs = api.services.blobs
    has_held = await blobs.restore_hold.holds_checkpoint_on(name)
    if blobs.copies.has_last_copy(name):
        advice = f"let other hosts copy it (depalmactl host drain {name} --wait), or lose it with --force"
        held = f", and {_HAS_HELD}" if has_held else ""
        raise Problem("wrong_state", f"host {name} has the last copy of some data{held}; {advice}")
    if has_held:
        # The advice names the drain, because --force also stops tasks and skips the check above.
        advice = f"fetch those that you need, run `depalmactl host drain {name} --wait`, and only then use --force"
        raise Problem("wrong_state", f"host {name} {_HAS_HELD}; {advice}")
    if kept := await _kept_jobs_with_files_on(api, name):
        advice = f"`depalmactl set {kept[0]} --keep` stores them, or says why it cannot; --force loses them"
        problem = f"host {name} has files of kept jobs that are not stored (ids: {ids_text(kept)}); {advice}"
        raise Problem("wrong_state", problem)


async def _kept_jobs_with_files_on(api: Api, name: str) -> list[int]:
    """Returns the kept jobs with files that only this host has, unless it says that they are gone already."""
    blobs, found = api.services.blobs, []
    for job in await in_slices(kept_jobs(api.state)):
        if any(left.host == name for left in await in_slices(all_unstored_files(job))):
            found.append(job.id)
    if found and (link := blobs.hosts.of(name)):
        with contextlib.suppress(BadBlob):
            sizes = (await link.call(MeasureFiles(), POLL_S)).files
            return [job for job in found if sizes is None or job in sizes.left_bytes]
    return found


def _data_at_risk(api: Api, name: str) -> list[str]:
    """Returns the kinds of data that may exist only on this host."""
    blobs = api.services.blobs
    kinds = []
    if blobs.copies.has_last_copy(name) or blobs.copies.may_have_missing_data(name):
        kinds.append("data that no connected machine has")
    if blobs.restore_hold.may_hold_on_absent(name):
        kinds.append(_NEWER)
    return kinds


async def drain(api: Api, request: web.Request) -> web.StreamResponse:
    """Begins to drain a host: it gets no new tasks, and blobs that depend on it are copied elsewhere.

    With a deadline, the tasks that still run then are stopped. Those that are restartable run again elsewhere.
    """
    name = request.match_info["host"]
    wanted: DrainToBegin = await api.parsed(request, _DRAIN, optional=True)
    if wrong := range_problem("deadline_s", wanted.deadline_s or 0, 0, MAX_DEADLINE_S):
        raise Problem(wrong.code, wrong.message)
    if wanted.keep_deadline and wanted.deadline_s is not None:
        raise bad_field("deadline_s", wanted.deadline_s, "none, if the present deadline is kept")
    deadline_at = None if wanted.deadline_s is None else now() + wanted.deadline_s
    await _look_for_missing_data(api, name)
    awaits_copies = bool(api.services.blobs.copies.drain_obstacle(name))
    command = DrainHost(idempotency_key(request), name, deadline_at, now(), wanted.reason, wanted.by, awaits_copies)

    def kept_deadline_at() -> float | None:
        present = find_host(api, name).drain if wanted.keep_deadline else None
        return None if present is None else present.deadline_at

    async def preview() -> Preview:
        host, kept_at = accepted(host_to_drain(api.state, command)), kept_deadline_at()
        left_s = wanted.deadline_s if kept_at is None else max(0.0, kept_at - now())
        is_heard = api.services.sessions.is_heard(name)
        return host_previews.of_drain(api.state, host, left_s, keeps=wanted.keep_deadline, is_heard=is_heard)

    await ask_first(api, request, preview, "drain_host")
    if wanted.keep_deadline:
        command = replace(command, deadline_at=kept_deadline_at())
    applied = await api.execute(command)
    if awaits_copies:
        # The copying begins now, and the host's latest blobs are missed if it is lost before the next round of upkeep.
        await api.services.blobs.master_copies.review()
    return api.reply(request, await _view_of_drain(api, name), version=applied.version)


async def undrain(api: Api, request: web.Request) -> web.StreamResponse:
    """Ends the drain of a host, so that it gets tasks again."""
    name = request.match_info["host"]

    def preview() -> Preview:
        host = accepted(host_that_stays(api.state, name))
        return host_previews.of_return(host, "drain", is_under_way=host.drain is not None)

    command = UndrainHost(idempotency_key(request), name, now())
    return _host(api, request, name, await execute_as_shown(api, request, command, preview, "undrain_host"))


async def declare_lost(api: Api, request: web.Request) -> web.StreamResponse:
    """Moves the tasks of a silent host at once, on the caller's word that the machine is off."""
    host = find_host(api, request.match_info["host"])

    def is_off() -> bool:
        """Returns whether the host is known to be off already. Errors: Problem wrong_state if it is heard."""
        if host.state not in ("lost", "down") and not _is_silent(api, host):
            advice = f"to move its tasks, use: depalmactl host drain {host.name} --deadline 0"
            raise Problem("wrong_state", f"host {host.name} is not off: its agent was heard a moment ago; {advice}")
        return host.state in ("lost", "down")

    async def preview() -> Preview:
        is_off()
        return host_previews.of_loss(api.state, host)

    await ask_first(api, request, preview, is_off)
    if is_off():
        return api.reply(request, Empty())
    api.services.sessions.give_up(host.name, host.incarnation)
    applied = await api.execute(HostLost(host.name, host.incarnation, "an administrator said that it is off", now()))
    return api.reply(request, Empty(), version=applied.version)


async def pause(api: Api, request: web.Request) -> web.StreamResponse:
    """Evicts a host's tasks as if its owner were using the workstation, for `for_s` seconds or until it is unpaused."""
    name = request.match_info["host"]
    wanted: PauseToBegin = await api.parsed(request, _PAUSE, optional=True)
    if wrong := range_problem("for_s", wanted.for_s or 0, 0, MAX_DEADLINE_S):
        raise Problem(wrong.code, wrong.message)
    at = now()
    until = None if wanted.for_s is None else at + wanted.for_s
    command = PauseHost(idempotency_key(request), name, until, at, wanted.by)

    def preview() -> Preview:
        host = accepted(pause_problem(command) or host_that_stays(api.state, name))
        return host_previews.of_pause(api.state, host, wanted.for_s)

    return _host(api, request, name, await execute_as_shown(api, request, command, preview, "host.pause"))


async def unpause(api: Api, request: web.Request) -> web.StreamResponse:
    """Ends a pause of a host that was ordered through this API, so that the host may run tasks again."""
    name = request.match_info["host"]

    def preview() -> Preview:
        host = accepted(host_that_stays(api.state, name))
        return host_previews.of_return(host, "pause", is_under_way=_is_paused(host))

    command = UnpauseHost(idempotency_key(request), name, now())
    return _host(api, request, name, await execute_as_shown(api, request, command, preview, "host.unpause"))


def _is_paused(host: Host) -> bool:
    return host.pause is not None and not host.pause.is_over(now())


def _host(
    api: Api,
    request: web.Request,
    name: str,
    applied: Applied,
    *,
    status: int = 200,
    headers: dict[str, str] | None = None,
) -> web.StreamResponse:
    """Replies with a host's view after a log command has changed the host."""
    view = view_of(api, find_host(api, name))
    return api.reply(request, view, status=status, version=applied.version, headers=headers)


def _check_labels(labels: dict[str, str]) -> None:
    for key in labels:
        if not key or "=" in key or not key.isprintable():
            raise bad_field("labels", key, "names that are not empty and have no '='")


async def set_group(api: Api, request: web.Request) -> web.StreamResponse:
    """Sets the hosts of a group."""
    wanted: GroupHosts = await api.parsed(request, _HOSTS)
    name = request.match_info["group"]
    return await _change_group(api, request, SetGroup(idempotency_key(request), name, wanted.hosts, now()), "set_group")


async def add_to_group(api: Api, request: web.Request) -> web.StreamResponse:
    """Adds hosts to a group."""
    wanted: GroupHosts = await api.parsed(request, _HOSTS)
    name = request.match_info["group"]
    command = AddToGroup(idempotency_key(request), name, wanted.hosts, now())
    return await _change_group(api, request, command, "add_to_group")


async def remove_group(api: Api, request: web.Request) -> web.StreamResponse:
    """Removes the `hosts` (with commas) from a group, or the whole group.

    Without `force=1`, refuses to leave a group empty that queued jobs name.
    """
    name, listed = request.match_info["group"], request.query.get("hosts")
    hosts = tuple(listed.split(",")) if listed is not None else ()
    command = RemoveGroup(idempotency_key(request), name, hosts, query_flag(request, "force"), now())
    return await _change_group(api, request, command, "remove_group")


async def _change_group(
    api: Api, request: web.Request, command: SetGroup | AddToGroup | RemoveGroup, kind: str
) -> web.StreamResponse:
    """Changes a group, and replies with its hosts and with how many were added or removed."""

    def preview() -> Preview:
        return host_previews.of_group(api.state, command.group, accepted(members_after(api.state, command)))

    applied = await execute_as_shown(api, request, command, preview, kind)
    assert isinstance(applied.value, int)
    answer = GroupChanged(members(api.state, command.group), applied.value)
    return api.reply(request, answer, version=applied.version)


ROUTES = (
    Route("GET", "/v1/hosts", Permission.VIEW, listing, Mode.READ, "List the hosts", query=READ_QUERY,
          returns=HostList),
    Route("GET", "/v1/hosts/{host}", Permission.VIEW, show, Mode.READ, "Show a host, or wait until it is drained",
          query=READ_QUERY | {"until"}, returns=HostView),
    Route("GET", "/v1/groups", Permission.VIEW, groups, Mode.READ, "List the groups", query=READ_QUERY,
          returns=GroupList),
    Route("GET", "/v1/groups/{group}", Permission.VIEW, group, Mode.READ, "Show a group", query=READ_QUERY,
          returns=GroupView),
    Route("GET", "/v1/load", Permission.VIEW, load, Mode.READ,
          "Show the load of hosts, now or also of the last minutes",
          query=READ_QUERY | {"host", "history"}, returns=LoadList),
    Route("GET", "/v1/ps", Permission.OUTPUT, processes, Mode.READ,
          "Show the processes of tasks, as their hosts report them", query=READ_QUERY | {"job", "host"},
          returns=Processes),
    Route("POST", "/v1/hosts", Permission.ADMIN, add, Mode.WRITE, "Add a host", query=PREVIEW_QUERY, body=_ADD,
          returns=HostView, status=201),
    Route("PATCH", "/v1/hosts/{host}", Permission.ADMIN, change, Mode.WRITE,
          "Change groups, labels, priority, slots, GPUs or the user of a host", query=PREVIEW_QUERY, body=_CHANGE,
          returns=HostView),
    Route("DELETE", "/v1/hosts/{host}", Permission.ADMIN, remove, Mode.WRITE, "Remove a host",
          query=PREVIEW_QUERY | {"force", "by"}, returns=HostRemoval),
    Route("POST", "/v1/hosts/{host}/drain", Permission.HOST, drain, Mode.WRITE, "Stop giving work to a host",
          query=PREVIEW_QUERY, body=_DRAIN, returns=HostView),
    Route("POST", "/v1/hosts/{host}/undrain", Permission.HOST, undrain, Mode.WRITE, "Give a host work again",
          query=PREVIEW_QUERY, returns=HostView),
    Route("POST", "/v1/hosts/{host}/lost", Permission.ADMIN, declare_lost, Mode.WRITE,
          "Say that a silent host is off, so that its tasks move at once", query=PREVIEW_QUERY, returns=Empty),
    Route("POST", "/v1/hosts/{host}/pause", Permission.HOST, pause, Mode.WRITE, "Evict the tasks of a host at once",
          query=PREVIEW_QUERY, body=_PAUSE, returns=HostView),
    Route("POST", "/v1/hosts/{host}/unpause", Permission.HOST, unpause, Mode.WRITE, "End the pause of a host",
          query=PREVIEW_QUERY, returns=HostView),
    Route("PATCH", "/v1/hosts/{host}/owner", Permission.HOST, set_owner, Mode.WRITE,
          "Change the owner policy of a host", query=PREVIEW_QUERY, body=_OWNER, returns=HostView),
    Route("DELETE", "/v1/hosts/{host}/owner", Permission.HOST, reset_owner, Mode.WRITE,
          "Remove the owner policy of a host", query=PREVIEW_QUERY, returns=HostView),
    Route("PUT", "/v1/groups/{group}", Permission.ADMIN, set_group, Mode.WRITE, "Set the hosts of a group",
          query=PREVIEW_QUERY, body=_HOSTS, returns=GroupChanged),
    Route("POST", "/v1/groups/{group}/hosts", Permission.ADMIN, add_to_group, Mode.WRITE, "Add hosts to a group",
          query=PREVIEW_QUERY, body=_HOSTS, returns=GroupChanged),
    Route("DELETE", "/v1/groups/{group}", Permission.ADMIN, remove_group, Mode.WRITE,
          "Remove hosts from a group, or the whole group", query=PREVIEW_QUERY | {"force", "hosts"},
          returns=GroupChanged),
)  # fmt: skip
