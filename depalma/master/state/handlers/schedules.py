"""Schedules: jobs that are submitted again and again, at times of day. [pure]

A schedule knows its next tick. Only that tick is accepted, and the same command sets the next one. So whoever leads,
and however often it is proposed, there is one run a tick. The proposer decides by the schedule's policy which missed
ticks are made up for (`leader/timers.py`); the log holds the result.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from depalma.master.state.commands import AddSchedule, Applied, LogCommandRejected, RemoveSchedule, TickSchedule
from depalma.master.state.event_log import Detail
from depalma.master.state.handlers.readers import readers_problem
from depalma.master.state.handlers.submissions import create
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field, name_problem, range_problem, spec_problem, text_problem
from depalma.master.state.queue.dependencies import settle
from depalma.master.state.schedule import Schedule
from depalma.model.data.data_sets import is_among, readers_of
from depalma.model.jobs import LATEST_AT, OPTIONS
from depalma.model.submission import cron

if TYPE_CHECKING:
    from depalma.master.state.cluster_state import ClusterState

MAX_SCHEDULES = 10_000
CATCH_UPS = ("one", "all", "none")
OVERLAPS = ("run", "skip")


@handler
def add_schedule(state: ClusterState, command: AddSchedule) -> Applied | LogCommandRejected:
    """Adds a schedule under a name of its own."""
    if known := state.dedup.find("schedule.add", command.request):
        return Applied(known.value, state.version)
    if wrong := new_schedule_problem(state, command):
        return wrong
    spec = command.spec if command.spec.name else msgspec.structs.replace(command.spec, name=command.name)
    state.schedules[command.name] = Schedule(
        command.name, spec, command.cron, command.zone, command.first_at, command.at, command.by,
        command.catch_up, command.overlap, submitted_by=state.authenticated_user,
    )  # fmt: skip
    detail: Detail = {"schedule": command.name, "cron": command.cron, "zone": command.zone, "by": command.by}
    state.events.add("schedule.added", command.at, detail=detail)
    state.dedup.keep("schedule.add", command.request, None, command.at)
    return Applied(None, state.version)


def new_schedule_problem(state: ClusterState, command: AddSchedule) -> LogCommandRejected | None:
    """Refuses a schedule that is invalid, or that this cluster cannot take."""
    if wrong := schedule_problem(command) or readers_problem(state, command.spec.readers):
        return wrong
    if command.name in state.schedules:
        return LogCommandRejected("name_taken", f"there is a schedule {command.name} already")
    if len(state.schedules) >= MAX_SCHEDULES:
        return LogCommandRejected("too_many", f"there are {MAX_SCHEDULES} schedules, the most that there may be")
    if not -1 <= command.spec.code_index <= state.code_index:
        return bad_field("code_index", command.spec.code_index, f"-1 (newest) to {state.code_index}")
    return None


def schedule_problem(command: AddSchedule) -> LogCommandRejected | None:
    """Refuses a schedule with an invalid cron expression, policy or spec, or with options that cannot be scheduled."""
    spec = command.spec
    # Checked before parsing, since Python refuses to convert a number with thousands of digits.
    if len(command.cron) > 200:
        return bad_field("cron", command.cron, "at most 200 characters")
    try:
        cron.parse(command.cron)
    except cron.BadCron as error:
        return LogCommandRejected("bad_field", str(error))
    if command.catch_up not in CATCH_UPS:
        return bad_field("catch_up", command.catch_up, ", ".join(CATCH_UPS))
    if command.overlap not in OVERLAPS:
        return bad_field("overlap", command.overlap, ", ".join(OVERLAPS))
    if spec.sources:
        return bad_field("sources", "results of other tasks", "none in a schedule")
    if spec.after:
        return bad_field("after", [one.job for one in spec.after], "nothing in a schedule")
    if not spec.count:
        return bad_field("count", spec.count, "at least one task in a schedule")
    unscheduled = [one.field for one in OPTIONS.values() if not one.scheduled and one.is_used_by(spec)]
    return (
        name_problem("name", command.name)
        or spec_problem(spec)
        or (bad_field("open", True, "no open job in a schedule") if spec.open else None)
        or (bad_field("zone", command.zone, "at most 100 characters") if len(command.zone) > 100 else None)
        or text_problem("by", command.by)
        or range_problem("first_at", command.first_at, command.at, LATEST_AT)
        or next((bad_field(field, getattr(spec, field), "nothing in a schedule") for field in unscheduled), None)
    )


@handler
def remove_schedule(state: ClusterState, command: RemoveSchedule) -> Applied | LogCommandRejected:
    """Takes the schedule off the list."""
    if known := state.dedup.find("schedule.remove", command.request):
        return Applied(known.value, state.version)
    if command.name not in state.schedules:
        return LogCommandRejected("unknown_schedule", f"there is no schedule {command.name[:80]}")
    drop_schedule(state, command.name, command.at)
    state.dedup.keep("schedule.remove", command.request, None, command.at)
    return Applied(None, state.version)


def drop_schedule(state: ClusterState, name: str, at: float) -> None:
    """Removes a schedule that exists."""
    del state.schedules[name]
    state.events.add("schedule.removed", at, detail={"schedule": name})


def _lost_permission(state: ClusterState, schedule: Schedule) -> str:
    """Returns why the user who added a schedule could not submit its job now; empty if they could."""
    submitter, user = state.users.by_name.get(schedule.submitted_by), schedule.spec.user
    if submitter is None or (submitter.role != "viewer" and user in (submitter.name, *submitter.submits_for)):
        return ""
    return f"{submitter.name} may no longer submit jobs of {user}"


def _lost_data(state: ClusterState, schedule: Schedule) -> str:
    """Returns why the user who added a schedule could not use its data sets now; empty if they could."""
    submitter = state.users.by_name.get(schedule.submitted_by)
    if submitter is None or submitter.role == "admin":
        return ""
    for data in schedule.spec.data:
        is_own = data.hub is not None or data.user == submitter.name
        if not is_own and not is_among(submitter.name, readers_of(state.data_sets, data.name, data.user)):
            # Everybody sees this reason, and the names of a schedule's data sets are only for its readers.
            return f"{submitter.name} is not among the readers of a data set that it uses; ask the data set's owner"
    return ""


def refusal_of_run(state: ClusterState, schedule: Schedule, *, is_private: bool) -> str:
    """Returns why the user who added a schedule could not submit its job or use its data now; empty if they could."""
    return _lost_permission(state, schedule) or (_lost_data(state, schedule) if is_private else "")


@handler
def tick_schedule(state: ClusterState, command: TickSchedule) -> Applied | LogCommandRejected:
    """Submits the job of a schedule's awaited tick, or records why it is skipped, and sets the next tick.

    Any other tick is refused, so a tick that is proposed twice makes one job.
    """
    schedule = state.schedules.get(command.name)
    if schedule is None or schedule.next_at != command.tick_at:
        return LogCommandRejected(
            "stale_tick", f"schedule {command.name[:80]} does not await a tick at {command.tick_at}"
        )
    if wrong := range_problem("next_at", command.next_at, command.tick_at, LATEST_AT):
        return wrong
    if command.next_at == command.tick_at:
        return bad_field("next_at", command.next_at, "later than tick_at")
    last = state.jobs.get(schedule.last_job)
    detail: Detail = {"schedule": schedule.name, "tick_at": command.tick_at}
    busy = schedule.overlap == "skip" and last is not None and not last.is_final
    schedule.next_at, schedule.last_at = command.next_at, command.tick_at
    refused = refusal_of_run(state, schedule, is_private=command.is_private)
    if not command.run or busy or refused:
        schedule.skipped += 1
        reason = f"job {schedule.last_job} still lives" if busy else "missed, and not made up for"
        state.events.add("schedule.skipped", command.at, detail={**detail, "reason": refused or reason})
        return Applied(None, state.version)
    job = create(state, schedule.spec, command.at)
    job.set_submitter(schedule.submitted_by)
    schedule.last_job = job.id
    schedule.runs += 1
    state.events.add("schedule.ticked", command.at, job=job.id, detail=detail)
    settle(state, job, command.at)
    return Applied(job.id, state.version)
