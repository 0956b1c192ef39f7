"""/v1/storage: how much of the disk budgets is used, and which blobs are kept on hosts."""

from __future__ import annotations

from aiohttp import web

from depalma.api.context import Api
from depalma.api.route import READ_QUERY, Mode, Permission, Route
from depalma.model.storage import HostedBlob, HostStorage, StorageView

_MOST_LISTED = 100
_MOST_JOBS = 10


async def show(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows the state of the store."""
    return api.reply(request, storage_view(api))


def storage_view(api: Api) -> StorageView:
    """Returns what the leader knows. It changes without a change of the replicated state."""
    blobs = api.services.blobs
    hosts = [
        HostStorage(
            name=link.host,
            kept_bytes=sum(each.size_bytes for each in link.blobs.values() if each.is_kept),
            cached_bytes=sum(each.size_bytes for each in link.blobs.values() if not each.is_kept),
            room_bytes=max(0, link.room_bytes),
        )
        for link in blobs.hosts.connected()
    ]
    copies = blobs.copies
    short = sorted((digest for digest in copies.required if copies.count(digest) < copies.wanted), key=copies.count)
    return StorageView(
        copies=copies.wanted,
        master_bytes=sum(blobs.store.chunked.sizes.values()),
        master_budget_bytes=blobs.budget_bytes,
        blobs_on_hosts=len(copies.required),
        too_few_copies=tuple(_hosted(api, digest) for digest in short[:_MOST_LISTED]),
        hosts=tuple(sorted(hosts, key=lambda host: host.name)),
    )


async def hosted_blobs_of(api: Api, job: int) -> tuple[HostedBlob, ...]:
    """Returns the blobs of a job that are kept on hosts instead of masters, those with the fewest copies first."""
    blobs = api.services.blobs
    copies = blobs.copies
    if not (copies.required or blobs.hosts.digests()):
        return ()
    await blobs.referenced.refresh()
    digests = (
        digest for digest in blobs.referenced.of_job(job) if digest in copies.required or copies.durable_holders(digest)
    )
    return tuple(_hosted(api, digest) for digest in sorted(digests, key=copies.count)[:_MOST_LISTED])


def _hosted(api: Api, digest: str) -> HostedBlob:
    blobs = api.services.blobs
    keepers = blobs.copies.durable_holders(digest)
    return HostedBlob(
        id=digest[:12],
        size_bytes=keepers[0].blobs[digest].size_bytes if keepers else None,
        hosts=tuple(sorted(link.host for link in keepers)),
        missing_copies=max(0, blobs.copies.wanted - blobs.copies.count(digest)),
        jobs=tuple(job.id for job in blobs.referenced.jobs(digest)[:_MOST_JOBS]),
        data_sets=tuple(name for name, each in api.state.data_sets.items() if each.tree.digest == digest),
        problem=blobs.copies.problems.get(digest, ""),
    )


ROUTES = (
    Route("GET", "/v1/storage", Permission.VIEW, show, Mode.READ, "Show disk budgets, and what has too few copies",
          query=READ_QUERY, returns=StorageView),
)  # fmt: skip
