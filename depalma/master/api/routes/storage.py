"""/v1/storage: how much of the disk budgets is used and by whom, and which blobs only hosts have."""

from __future__ import annotations

import heapq
from itertools import islice

from aiohttp import web
from msgspec import Struct

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api
from depalma.master.api.problems import bad_field
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.job_listing import MAX_PAGE
from depalma.master.api.schemas import Empty
from depalma.master.state.jobs import Job
from depalma.master.state.queries.waits import awaiting_room_by_user
from depalma.master.state.steps import Steps
from depalma.model.data.checkpoints import HeldData
from depalma.model.data.digests import is_chunked, where_it_may_be
from depalma.model.data.storage import HostedBlob, HostStorage, OldJob, StorageView, UserStorage
from depalma.model.jobs import jobs_read_by
from depalma.model.protocols.blobs import FileSizes

_MOST_LISTED = 100
_MOST_NEXT = 5
_MOST_JOBS = 10
_MOST_ONLY_ON_HOSTS = 10


class JobsToSpare(Struct, frozen=True, forbid_unknown_fields=True):
    jobs: tuple[int, ...]


_SPARE = BodyDecoder(JobsToSpare)


async def spare(api: Api, request: web.Request) -> web.StreamResponse:
    """Protects old jobs that a new job will read or copy from being evicted to make room for that job's uploads."""
    wanted: JobsToSpare = await api.parsed(request, _SPARE)
    if len(wanted.jobs) > MAX_PAGE:
        raise bad_field("jobs", f"{len(wanted.jobs)} ids", f"up to {MAX_PAGE} in one request")
    readable = [job for job in map(api.state.jobs.get, wanted.jobs) if job and api.caller.may_read(job)]
    if old_jobs := api.services.blobs.room.old_jobs:
        old_jobs.spare({job.id for job in readable}.union(*(jobs_read_by(job.spec) for job in readable)))
    return api.reply(request, Empty())


async def show(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows the state of the store."""
    files = await api.services.blobs.copies.file_sizes()
    await api.services.blobs.ledger.refresh_if_cheap()
    old = await in_slices(_with_sizes(api, await api.services.blobs.room.next_to_go()))
    await api.services.blobs.master_copies.review()  # Otherwise data that was just removed would seem to be lost.
    held = await api.services.blobs.restore_hold.view()
    return api.reply(request, _storage_view(api, files, old, held))


def _with_sizes(api: Api, jobs: list[Job]) -> Steps[list[OldJob]]:
    """Returns old jobs with their stored bytes.

    Jobs that store nothing are left out, as evicting them frees nothing.
    """
    old = []
    for job in jobs:
        name, user = job.spec.name, job.spec.user
        size_bytes = api.services.blobs.ledger.old_of(user).jobs.get(job.id)
        if size_bytes and job.finished_at is not None:
            old.append(OldJob(id=job.id, name=name, user=user, finished_at=job.finished_at, size_bytes=size_bytes))
        yield
    return old


def _storage_view(api: Api, files: FileSizes, old: list[OldJob], held: HeldData | None) -> StorageView:
    """Returns the leader's view of the store. It can change without a change of the replicated state."""
    blobs = api.services.blobs
    hosts = [
        HostStorage(
            name=link.host,
            kept_bytes=sum(each.size_bytes for each in link.blobs.values() if each.is_kept),
            cached_bytes=sum(each.size_bytes for each in link.blobs.values() if not each.is_kept),
            room_bytes=max(0, link.room_bytes),
            budget_bytes=link.budget_bytes,
        )
        for link in blobs.hosts.connected()
    ]
    copies = blobs.copies
    short = sorted((digest for digest in copies.required if copies.count(digest) < copies.wanted), key=copies.count)
    master_bytes = sum(blobs.store.chunked.sizes.values())
    largest = heapq.nlargest(_MOST_ONLY_ON_HOSTS, copies.required, key=blobs.ledger.size)
    backlog = blobs.master_copies.backlog
    small_ones_go_soon = blobs.ledger.old_small_bytes > blobs.room.small_budget_bytes // 2
    in_budgets = (job for job in old if small_ones_go_soon or any(map(is_chunked, blobs.referenced.of_job(job.id))))
    return StorageView(
        copies=copies.wanted,
        master_bytes=master_bytes,
        master_budget_bytes=blobs.budget_bytes,
        blobs_on_hosts=len(copies.required),
        too_few_copies=tuple(_hosted(api, digest) for digest in short[:_MOST_LISTED]),
        hosts=tuple(sorted(hosts, key=lambda host: host.name)),
        master_room_bytes=max(0, min(blobs.budget_bytes - master_bytes, blobs.store.chunked.spare_bytes())),
        only_on_hosts=tuple(_hosted(api, digest) for digest in largest),
        users=_users(api, files, old),
        next_to_go=tuple(islice(in_budgets, _MOST_NEXT)),
        backlog_blobs=len(backlog),
        backlog_bytes=sum(map(blobs.ledger.size, backlog)),
        backlog_age_s=round(blobs.master_copies.behind_for_s(), 1),
        awaiting_room=dict(awaiting_room_by_user(api.state).most_common()),
        held_after_restore=held,
    )


def _users(api: Api, files: FileSizes, old: list[OldJob]) -> tuple[UserStorage, ...]:
    """Returns the storage use and the quota of each user who stores anything, the largest first."""
    blobs = api.services.blobs
    left: dict[str, dict[int, int]] = {}  # by user and job
    for number, size_bytes in files.left_bytes.items():
        if job := api.state.jobs.get(number):
            left.setdefault(job.spec.user, {})[number] = size_bytes
    users = []
    for name in sorted({name for kind, name in blobs.ledger.accounts if kind == "user"}.union(left, files.home_bytes)):
        account, left_by_job = blobs.ledger.of(("user", name)), left.get(name, {})
        user = UserStorage(
            user=name,
            stored_bytes=account.stored_bytes,
            on_hosts_bytes=account.host_bytes,
            quota_bytes=blobs.admission.quota_bytes(("user", name), has_token=name in api.state.users.by_name)
            if name
            else None,
            left_bytes=sum(left_by_job.values()),
            home_bytes=files.home_bytes.get(name, 0),
            largest=blobs.ledger.largest(account, left_by_job),
            old_bytes=blobs.ledger.old_of(name).stored_bytes,
            next_to_go=tuple(islice((job for job in old if job.user == name), _MOST_NEXT)),
        )
        if user.stored_bytes or user.old_bytes or user.left_bytes or user.home_bytes:
            users.append(user)
    return tuple(sorted(users, key=lambda user: -(user.stored_bytes + user.old_bytes)))


async def hosted_blobs_of(api: Api, job: int) -> tuple[HostedBlob, ...]:
    """Returns the blobs of a job that only hosts have, those with the fewest copies first."""
    blobs = api.services.blobs
    copies = blobs.copies
    if not (copies.required or blobs.hosts.durable_digests()):
        return ()
    await blobs.referenced.refresh()
    digests = (
        digest for digest in blobs.referenced.of_job(job) if digest in copies.required or copies.durable_holders(digest)
    )
    return tuple(_hosted(api, digest) for digest in sorted(digests, key=copies.count)[:_MOST_LISTED])


def _hosted(api: Api, digest: str) -> HostedBlob:
    """Describes a blob that hosts keep: its holders, its missing copies, and the jobs and data sets that need it."""
    blobs = api.services.blobs
    holders = blobs.copies.durable_holders(digest)
    is_held = bool(blobs.hosts.holders(digest))
    return HostedBlob(
        id=digest[:12],
        size_bytes=blobs.hosts.size_bytes(digest),
        hosts=tuple(sorted(link.host for link in holders)),
        missing_copies=max(0, blobs.copies.wanted - blobs.copies.count(digest)),
        jobs=tuple(job.id for job in blobs.referenced.jobs(digest)[:_MOST_JOBS]),
        data_sets=tuple(name for name, each in api.state.data_sets.items() if each.tree.digest == digest),
        problem=blobs.copies.problems.get(digest, "") if is_held else where_it_may_be(blobs.hosts.absent(digest)),
        awaits_masters=blobs.master_copies.will_fetch(digest),
    )


ROUTES = (
    Route("GET", "/v1/storage", Permission.VIEW, show, Mode.READ, "Show budgets, bytes by user, and missing copies",
          query=READ_QUERY, returns=StorageView),
    Route("POST", "/v1/storage/spare", Permission.SUBMIT, spare, Mode.WRITE,
          "Spare the old jobs that a submission is going to need", body=_SPARE, returns=Empty),
)  # fmt: skip
