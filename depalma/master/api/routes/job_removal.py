"""/v1/jobs/remove: frees the files, results and checkpoints of ended jobs."""

from __future__ import annotations

from aiohttp import web
from msgspec import Struct

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.job_previews import groups_of, ids_named, refusals, subject
from depalma.master.api.permissions import refusal
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, digest_of
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.job_listing import MAX_PAGE
from depalma.master.state.commands import RemoveJobs
from depalma.master.state.handlers.submissions import removal_problem
from depalma.master.state.queries.lasting_jobs import holder_text, is_kept, kept_readers, kept_with_sources
from depalma.master.state.snapshot.new_cluster import was_submitted
from depalma.master.state.steps import listed
from depalma.model.api.previews import Preview
from depalma.model.data.storage import JobsRemoved
from depalma.model.text.amounts import size_text


class JobsToRemove(Struct, frozen=True, forbid_unknown_fields=True):
    jobs: tuple[int, ...] = ()  #: named one by one, and so removed even if they have `--keep`
    unless_kept: tuple[int, ...] = ()  #: further jobs, of a range or a search; kept ones and their sources are spared
    by: str = ""
    dry_run: bool = False  #: only say what would be freed


_WANTED = BodyDecoder(JobsToRemove)


async def remove(api: Api, request: web.Request) -> web.StreamResponse:
    """Removes what the jobs have stored, or nothing if one of them is refused."""
    wanted: JobsToRemove = await api.parsed(request, _WANTED)
    blobs, jobs = api.services.blobs, await _own_jobs(api, (*wanted.jobs, *wanted.unless_kept))
    unless_kept = tuple(sorted(set(jobs).difference(wanted.jobs)))
    kept = await in_slices(kept_with_sources(api.state))
    going = sorted(set(jobs) - kept.intersection(unless_kept))
    if wrong := await in_slices(removal_problem(api.state, going)):
        raise Problem(wrong.code, wrong.message, job=wrong.job)
    left = (await blobs.copies.file_sizes()).left_bytes
    own, shared = await blobs.referenced.split_by_sharing(set(going))
    freed_bytes = sum(await in_slices(listed(map(blobs.ledger.size, own)))) + sum(left.get(job, 0) for job in going)
    shared_bytes = sum(await in_slices(listed(map(blobs.ledger.size, shared))))
    removed = _not_removed(api, going)

    def outcome() -> JobsRemoved:
        spared = _not_removed(api, sorted(set(unless_kept).difference(removed)))
        return JobsRemoved(removed, freed_bytes, shared_bytes, tuple(sorted(kept.intersection(removed))), spared)

    await ask_first(api, request, lambda: _preview(api, wanted, outcome()), "remove")
    if jobs and not wanted.dry_run:
        # The state decides again what is spared, since a job may become kept in the meantime.
        applied = await api.execute(RemoveJobs(idempotency_key(request), jobs, now(), wanted.by, unless_kept))
        assert isinstance(applied.value, tuple | list)
        removed = tuple(applied.value)
        await blobs.freeing.free_now()
        await blobs.copies.remove_left_files(blobs.referenced.removed_jobs())
    return api.reply(request, outcome())


async def _preview(api: Api, wanted: JobsToRemove, planned: JobsRemoved) -> Preview:
    """Puts a planned removal into sentences."""
    groups = await in_slices(groups_of([api.state.jobs[job] for job in planned.removed]))
    will = [f"This frees {size_text(planned.freed_bytes, short=True)}."] if groups else []
    if planned.shared_bytes:
        will.append(f"{size_text(planned.shared_bytes, short=True)} stay, since other jobs or data sets have them too.")
    loses = [f"{subject(group)} will lose all inputs, files, results and checkpoints." for group in groups]
    if kept := [job for job in planned.kept if is_kept(api.state.jobs[job])]:
        loses.append(f"--keep was meant to protect {ids_named(kept)}.")
    holders, lost = await in_slices(kept_readers(api.state, without=set(planned.removed))), dict[str, list[int]]()
    for job in filter(None, map(api.state.jobs.get, planned.kept)):
        for holder in holders.get(job.id, ()):
            lost.setdefault(holder_text(holder, job), []).append(job.id)
    for keeper, jobs in lost.items():
        loses.append(f"The kept {keeper} was made from {ids_named(jobs)}, and can then no longer be computed again.")
    left = {*wanted.jobs, *wanted.unless_kept}.difference(planned.removed)
    obstacles = dict.fromkeys(sorted(left), "it has no files any more")
    obstacles |= dict.fromkeys(planned.spared, "it is kept, or behind a kept job")
    will_not, digest = refusals("removed", obstacles), digest_of(planned.removed, planned.kept, lost)
    return Preview(will=will, loses=loses, will_not=will_not, jobs=[*planned.removed], digest=digest)


def _not_removed(api: Api, jobs: list[int]) -> tuple[int, ...]:
    return tuple(job.id for job in map(api.state.jobs.get, jobs) if job and not job.removed)


async def _own_jobs(api: Api, given: tuple[int, ...]) -> tuple[int, ...]:
    """Checks that the jobs are the caller's. Returns their ids without archived jobs, whose blobs are gone.

    Errors: Problem.
    """
    if not 0 < len(given) <= MAX_PAGE:
        raise bad_field("jobs", f"{len(given)} ids", f"1 to {MAX_PAGE} in one request")
    await api.services.barrier()
    state = api.state
    jobs = tuple(job for job in dict.fromkeys(given) if job in state.jobs or not was_submitted(state, job))
    for job in filter(None, map(state.jobs.get, jobs)):
        # Unlike a cancellation, this cannot be undone, so the setting `others` does not extend it to other users.
        if not api.caller.owns(job):
            raise refusal(f"job {job.id} is not yours, so you may not remove it; ask its user or an administrator")
    return jobs


ROUTES = (
    Route("POST", "/v1/jobs/remove", Permission.ENTER, remove, Mode.WRITE,
          "Free the files, results and checkpoints of ended jobs", PREVIEW_QUERY, body=_WANTED, returns=JobsRemoved),
)  # fmt: skip
