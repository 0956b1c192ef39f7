"""/v1/schedules: jobs that are submitted at fixed times, by a cron expression."""

from __future__ import annotations

from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from depalma.master.api.context import Api, now
from depalma.master.api.job_pinning import with_pinned_image, with_settled_directories
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, digest_of, execute_as_shown, refuse_if
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key, query_flag
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.schemas import Empty
from depalma.master.api.submission import prepare_spec
from depalma.master.leader.timers import zone_of
from depalma.master.state.commands import AddSchedule, RemoveSchedule
from depalma.master.state.handlers.schedules import new_schedule_problem, schedule_problem
from depalma.master.state.queries.schedule_obstacles import schedule_obstacle
from depalma.master.state.queries.views import command_of
from depalma.model import JobSpec, ScheduleView
from depalma.model.api.previews import Preview
from depalma.model.data.submit_directory import statement_of
from depalma.model.submission.cron import BadCron, parse, portable

if TYPE_CHECKING:
    from depalma.master.state.schedule import Schedule


class ScheduleToAdd(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    cron: str
    job: JobSpec
    zone: str = "UTC"
    catch_up: str = "one"
    overlap: str = "run"
    by: str = ""


class ScheduleList(Struct, frozen=True):
    schedules: list[ScheduleView]


_ADD = BodyDecoder(ScheduleToAdd)


async def add(api: Api, request: web.Request) -> web.StreamResponse:
    """Adds a schedule. Its first time is computed here, from the cron expression and this master's time zones."""
    wanted: ScheduleToAdd = await api.parsed(request, _ADD)
    wanted = replace(wanted, cron=portable(wanted.cron))
    at = now()
    command = AddSchedule(
        idempotency_key(request), wanted.name, wanted.job, wanted.cron, wanted.zone, at, at, wanted.catch_up,
        wanted.overlap, wanted.by,
    )  # fmt: skip
    wrong = schedule_problem(command)
    if wrong is not None:
        raise Problem(wrong.code, wrong.message)
    try:
        first_at = parse(wanted.cron).next_after(at, zone_of(wanted.zone))
    except BadCron as error:
        raise Problem("bad_field", str(error)) from None
    except KeyError, ValueError, OSError:
        raise bad_field(
            "zone", wanted.zone, "UTC, or a time zone such as Europe/Berlin that this master knows"
        ) from None
    is_draft = query_flag(request, "dry_run")
    spec = await prepare_spec(await with_pinned_image(api, wanted.job), api.services.blobs, is_draft=is_draft)
    (spec,) = await with_settled_directories(api, [spec])
    command = AddSchedule(
        command.request, wanted.name, spec, wanted.cron, wanted.zone, first_at, at, wanted.catch_up, wanted.overlap,
        wanted.by,
    )  # fmt: skip
    await ask_first(api, request, partial(_preview_of_new, api, command), "schedule.add")
    applied = await api.execute(command)
    return api.reply(request, _view(api, _find(api, wanted.name)), status=201, version=applied.version)


async def _preview_of_new(api: Api, command: AddSchedule) -> Preview:
    tried = await api.tried(command)
    assert isinstance(tried, AddSchedule)
    refuse_if(new_schedule_problem(api.state, tried))
    first = datetime.fromtimestamp(tried.first_at, zone_of(tried.zone))
    will = f"{_subject(tried)} will submit its first job on {first:%Y-%m-%d at %H:%M} ({tried.zone})."
    return Preview(will=[will], digest=digest_of(tried.name, tried.spec.user))


def _subject(schedule: Schedule | AddSchedule) -> str:
    return f"The schedule {schedule.name} of {schedule.spec.user or schedule.by or 'the shared token'}"


async def listing(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the schedules, by name."""
    schedules = sorted(api.state.schedules.values(), key=lambda one: one.name)
    version = api.state.version
    return api.reply(
        request, ScheduleList(await api.rows(request, (_view(api, one) for one in schedules))), version=version
    )


async def show(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows a schedule, with its next time and its last job."""
    return api.reply(request, _view(api, _find(api, request.match_info["schedule"])))


async def remove(api: Api, request: web.Request) -> web.StreamResponse:
    """Removes a schedule; its jobs stay."""
    command = RemoveSchedule(idempotency_key(request), request.match_info["schedule"], now())

    def preview() -> Preview:
        schedule = _find(api, command.name)
        return Preview(
            will=["Jobs that the schedule has submitted go on."],
            loses=[f"{_subject(schedule)} will be removed, with its command."],
            digest=digest_of(schedule.name, schedule.spec.user, schedule.created_at),
        )

    applied = await execute_as_shown(api, request, command, preview, "schedule.remove")
    return api.reply(request, Empty(), version=applied.version)


def _find(api: Api, name: str) -> Schedule:
    schedule = api.state.schedules.get(name)
    if schedule is None:
        raise Problem("unknown_schedule", f"there is no schedule {name[:80]}")
    return schedule


def _view(api: Api, schedule: Schedule) -> ScheduleView:
    last = api.state.jobs.get(schedule.last_job)
    return ScheduleView(
        name=schedule.name,
        cron=schedule.cron,
        zone=schedule.zone,
        next_at=schedule.next_at,
        last_at=schedule.last_at,
        last_job=schedule.last_job or None,
        runs=schedule.runs,
        skipped=schedule.skipped,
        catch_up=schedule.catch_up,
        overlap=schedule.overlap,
        created_at=schedule.created_at,
        by=schedule.by,
        command=command_of(schedule.spec),
        spec=schedule.spec,
        entrypoint=schedule.spec.entrypoint,
        last_state=last.state() if last else "",
        directory=statement_of(schedule.spec),
        problem=schedule_obstacle(api.state, schedule, is_private=api.services.config.settings.others == "list"),
    )


ROUTES = (
    Route("POST", "/v1/schedules", Permission.SUBMIT, add, Mode.WRITE, "Submit a job at fixed times", PREVIEW_QUERY,
          body=_ADD, returns=ScheduleView, status=201),
    Route("GET", "/v1/schedules", Permission.VIEW, listing, Mode.READ, "List schedules", query=READ_QUERY,
          returns=ScheduleList),
    Route("GET", "/v1/schedules/{schedule}", Permission.VIEW, show, Mode.READ, "Show a schedule", query=READ_QUERY,
          returns=ScheduleView),
    Route("DELETE", "/v1/schedules/{schedule}", Permission.CONTROL, remove, Mode.WRITE,
          "Remove a schedule; its jobs stay", PREVIEW_QUERY, returns=Empty),
)  # fmt: skip
