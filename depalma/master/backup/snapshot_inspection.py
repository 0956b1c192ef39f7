"""Reads a saved snapshot, and summarises its contents."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

from msgspec import Struct

from depalma.consensus import SnapshotDamaged, SnapshotTooNew
from depalma.consensus.recovery import SavedSnapshot, read_file
from depalma.errors import DepalmaError
from depalma.master.backup.errors import damaged
from depalma.master.backup.manifest import Owner
from depalma.master.backup.spans import Blob, Span
from depalma.master.blobs.attached import attachments_in, attachments_of, durable_blobs_of, payloads_of_job
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.queries.lasting_jobs import all_unstored_files, kept_jobs, kept_with_sources
from depalma.master.state.snapshot.new_cluster import blobs_of_job
from depalma.master.state.steps import at_once
from depalma.model.data.attachments import Table
from depalma.model.task_states import COUNTS


class Inspection(Struct, frozen=True, kw_only=True):
    """Summary of a saved snapshot whose checksums are all correct."""

    file: str
    size_bytes: int
    format: int
    cluster: str
    release: str
    index: int  #: the last log entry that it includes
    term: int  #: that entry's
    commands: int  #: number of the last command that it includes
    version: int
    state_hash: str
    jobs: dict[str, int]  #: by state
    tasks: dict[str, int]  #: by state
    hosts: dict[str, int]  #: by state
    code_index: int
    blobs_named: int  #: referenced by jobs, results and code entries
    blobs_included: int
    blob_bytes: int  #: of those included
    blobs_missing: tuple[str, ...]  #: referenced, but neither included nor known to be on hosts
    only_on_hosts: tuple[str, ...] = ()  #: the data sets and jobs with blobs that only hosts had, and that it lacks
    lacks: tuple[Owner, ...] = ()  #: the owners of all blobs that are not included, kept jobs first


class Loaded(Struct):
    """A saved snapshot that was read completely."""

    saved: SavedSnapshot
    machine: ClusterStateMachine


def load(path: Path, start: int = 0) -> Loaded:
    """Returns the state in the snapshot at byte `start` of a file. Errors: Damaged, DepalmaError, OSError."""
    machine = ClusterStateMachine()
    try:
        return Loaded(read_file(path, machine, start), machine)
    except SnapshotTooNew as error:
        raise DepalmaError(
            f"{path} has format {error.found}; this release reads formats up to {error.known}: "
            "use the release that wrote it, or a newer one"
        ) from error
    except SnapshotDamaged as error:
        raise damaged(path, error.what) from error


def inspect(snapshot: Span, blobs: Mapping[str, Blob], on_hosts: Collection[str] = ()) -> Inspection:
    """Checks the snapshot of a backup with these blobs, and returns its summary.

    `on_hosts` are the blobs that only hosts had. Errors: as `load`.
    """
    loaded = load(snapshot.path, snapshot.offset)
    saved, state = loaded.saved, loaded.machine.state
    tasks: Counter[str] = Counter()
    for job in state.jobs.values():
        counts = job.counts()
        tasks.update({field: getattr(counts, field) for field in COUNTS})

    def table(digest: str) -> Table:
        return blobs[digest].data.table() if digest in blobs else ()

    named = durable_blobs_of(state) | attachments_of(state, table)
    lacks = owners_of(state, named.difference(blobs), table)
    hosted = set(on_hosts)
    return Inspection(
        file=str(snapshot.path),
        size_bytes=snapshot.path.stat().st_size,
        format=saved.format,
        cluster=saved.header.cluster,
        release=saved.header.release,
        index=saved.header.index,
        term=saved.header.term,
        commands=saved.header.sequence,
        version=state.version,
        state_hash=loaded.machine.state_hash,
        jobs=_sorted(Counter(job.state() for job in state.jobs.values())),
        tasks=_sorted(tasks),
        hosts=_sorted(Counter(host.shown_state for host in state.hosts.values())),
        code_index=state.code_index,
        blobs_named=len(named),
        blobs_included=len(blobs),
        blob_bytes=sum(blob.data.size_bytes for blob in blobs.values()),
        blobs_missing=tuple(sorted(named.difference(blobs, on_hosts))),
        only_on_hosts=tuple(owner.name for owner in lacks if hosted.intersection(owner.blobs)),
        lacks=lacks,
    )


def owners_of(state: ClusterState, digests: Collection[str], table: Callable[[str], Table]) -> tuple[Owner, ...]:
    """Returns what these blobs belong to: first kept jobs, then data sets, then the other jobs.

    Among jobs, unfinished ones come first, whose checkpoints are soon replaced, and then the newest. `table` gives the
    attachments that a blob names. Kept jobs whose left files have yet to become blobs are always among them.
    """
    wanted = set(digests)
    unstored = {job.id for job in at_once(kept_jobs(state)) if _has_unstored_files(state, job)}
    if not (wanted or unstored):
        return ()
    kept = at_once(kept_with_sources(state))
    owners = [Owner(f"data set {name}", (each.tree.digest,)) for name, each in state.data_sets.items()]
    owners = [owner for owner in owners if owner.blobs[0] in wanted]
    of_data_sets = {owner.blobs[0] for owner in owners}
    for job in sorted(state.jobs.values(), key=lambda job: (job.is_final, -job.id)):
        own = wanted.intersection(blobs_of_job(job)) | wanted & attachments_in(payloads_of_job(job), table)
        if (own := own if job.id in kept else own - of_data_sets) or job.id in unstored:
            owners.append(Owner(f"job {job.id}", tuple(sorted(own)), job.id in kept, job.id in unstored))
    if rest := wanted.difference(*(owner.blobs for owner in owners)):
        owners.append(Owner("the code log or a schedule", tuple(sorted(rest))))
    return tuple(sorted(owners, key=lambda owner: not owner.is_kept))


def _has_unstored_files(state: ClusterState, job: Job) -> bool:
    """Returns whether a host of the cluster has files of a kept job that could be stored, and are not."""
    return any(left.host in state.hosts and not left.is_beyond_keeping for left in at_once(all_unstored_files(job)))


def _sorted(counts: Counter[str]) -> dict[str, int]:
    """Returns the counts sorted by name, without zeros."""
    return {word: counts[word] for word in sorted(counts) if counts[word]}
