"""/v1/jobs/bulk: acts on all jobs that a search finds."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import partial

from aiohttp import web

from depalma.common.event_loop import in_slices
from depalma.errors import Rejected
from depalma.master.api.context import Api, now
from depalma.master.api.job_actions import DONE, NOT_YOURS, sort_out
from depalma.master.api.job_previews import preview_of, refusals
from depalma.master.api.previews import PREVIEW_QUERY, ask_first
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key, plain_key, states_of
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.job_listing import STATES
from depalma.master.api.views.job_search import FIELDS, search_of
from depalma.master.api.views.parameters import sort_of
from depalma.master.state.commands import (
    AnyLogCommand,
    CancelJobs,
    HoldJobs,
    ReleaseJobs,
    ResumeJobs,
    RetryJobs,
    SuspendJobs,
)
from depalma.master.state.handlers.job_changes import was_cancelled
from depalma.master.state.jobs import Job
from depalma.master.state.queries.job_matches import SORTS
from depalma.master.state.steps import Steps
from depalma.model.api.job_views import BulkAction, BulkOutcome
from depalma.model.api.previews import Preview

#: A bulk action takes one log command, of a few ms, for each range of this many job ids.
IDS_AT_ONCE = 1_000
_BULK = BodyDecoder(BulkAction)
_COMMANDS: dict[str, Callable[[str, tuple[int, ...], float, str], AnyLogCommand]] = {
    "cancel": CancelJobs, "hold": HoldJobs, "release": ReleaseJobs, "suspend": SuspendJobs, "resume": ResumeJobs,
    "retry": RetryJobs,
}  # fmt: skip


async def bulk(api: Api, request: web.Request) -> web.StreamResponse:
    """Acts on all jobs of a search that the caller may control.

    Give the `newest` of the search that you have looked at, so that later jobs are left alone. The work is done in
    parts. After a 503, repeat the request with the same key; no part is done twice.
    """
    wanted: BulkAction = await api.parsed(request, _BULK)
    if wrong := wanted.search.keys() - FIELDS:
        raise bad_field("search", min(wrong), ", ".join(sorted(FIELDS)))
    # Sorting by a reported value is refused, because that list omits jobs which the action would hit.
    sort_of(wanted.search, SORTS, "-id")
    if len(wanted.by) > 200:
        raise bad_field("by", wanted.by, "up to 200 characters")
    key = hashlib.sha256(plain_key(request).encode()).hexdigest()[:32]
    await api.services.barrier()
    # A job's part follows from its id alone, so a repeated request does no part twice, whatever matches by then.
    last = min(wanted.newest, api.state.next_job) // IDS_AT_ONCE
    request_ids = [idempotency_key(request, f"{key}-{number}") for number in range(last + 1)]
    found = await in_slices(_found(api, wanted))
    going, obstacles = await in_slices(_sort_out(api, wanted, found))

    def is_done(request_id: str) -> bool:
        return api.state.dedup.peek(wanted.action, request_id) is not None

    async def preview() -> Preview:
        return await preview_of(api, wanted.action, going, obstacles)

    await ask_first(api, request, preview, lambda: any(map(is_done, request_ids)))
    parts: dict[int, list[Job]] = {}
    for job in going:
        parts.setdefault(job.id // IDS_AT_ONCE, []).append(job)
    changed: set[int] = set()
    for number, request_id in enumerate(request_ids):
        if number in parts or is_done(request_id):
            changed.update(await _act(api, wanted, request_id, parts.get(number, [])))
    left = [job for job in found if job.id not in changed]
    _, obstacles = await in_slices(_sort_out(api, wanted, left))
    not_allowed = sum(why == NOT_YOURS for why in obstacles.values())
    not_done = refusals(DONE[wanted.action], obstacles)
    return api.reply(request, BulkOutcome(len(left) + len(changed), len(changed), not_allowed, not_done))


def _found(api: Api, wanted: BulkAction) -> Steps[list[Job]]:
    """Returns the matching jobs up to `wanted.newest`: the user has not seen later ones in the list."""
    fits, states = search_of(api, wanted.search).predicate(api.state), states_of(wanted.search, STATES)
    state, without, found = api.state, set(wanted.without), []
    for job in list(state.jobs.values()):
        if job.id > wanted.newest:
            break
        if job.id not in without and (not states or job.state() in states) and fits(job):
            found.append(job)
        yield
    return found


def _sort_out(api: Api, wanted: BulkAction, jobs: list[Job]) -> Steps[tuple[list[Job], dict[int, str]]]:
    """Returns those of the jobs that the action would change, and the obstacles of the others."""
    spared: set[int] = set()
    if wanted.action == "retry" and not _reruns_cancelled(wanted):
        spared = {job.id for job in jobs if was_cancelled(job) and api.caller.may_control(job)}
    kept = [job for job in jobs if job.id not in spared and job.id in api.state.jobs]
    going, obstacles = yield from sort_out(api, wanted.action, kept)
    why = "it was cancelled; to take that back, search for the state cancelled, or name the jobs"
    return going, obstacles | dict.fromkeys(spared, why)


def _reruns_cancelled(wanted: BulkAction) -> bool:
    """Returns whether a bulk retry also runs cancelled jobs again.

    Only a search for the state `cancelled` does that. A retry of all jobs with a tag must not undo cancellations.
    """
    return wanted.action == "retry" and "cancelled" in states_of(wanted.search, STATES)


async def _act(api: Api, wanted: BulkAction, request_id: str, jobs: list[Job]) -> tuple[int, ...]:
    """Applies a bulk action to some jobs in one log command, and returns the ids of those that were changed.

    One unsuitable job makes the state refuse the whole log command. If a job has become unsuitable meanwhile, the log
    command is proposed again without it.
    """
    kind = partial(RetryJobs, cancelled=True) if _reruns_cancelled(wanted) else _COMMANDS[wanted.action]
    while True:
        try:
            applied = await api.execute(kind(request_id, tuple(job.id for job in jobs), now(), wanted.by))
        except Rejected, Problem:
            before, (jobs, _) = jobs, await in_slices(_sort_out(api, wanted, jobs))
            if jobs == before:
                raise
        else:
            assert isinstance(applied.value, tuple | list)
            return tuple(applied.value)


ROUTES = (
    Route("POST", "/v1/jobs/bulk", Permission.CONTROL, bulk, Mode.WRITE, "Act on all jobs of a search", PREVIEW_QUERY,
          body=_BULK, returns=BulkOutcome),
)  # fmt: skip
