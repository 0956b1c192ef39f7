"""Reads a saved snapshot, and summarises its contents."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import MappingProxyType
from typing import BinaryIO

from msgspec import Struct

from depalma.backup.errors import Damaged
from depalma.blobs.attached import attachments_of, durable_blobs_of, table_at, table_in_file
from depalma.blobs.backup import BackupDamaged, BlobFile, StoredBlob, check, read_blobs
from depalma.consensus import SnapshotDamaged, SnapshotTooNew
from depalma.consensus.recovery import SavedSnapshot, read_file
from depalma.errors import DepalmaError
from depalma.model.attachments import Table
from depalma.state.cluster_state import ClusterState
from depalma.state.machine import ClusterStateMachine
from depalma.state.snapshot.new_cluster import blobs_of_job

_TASK_FIELDS = ("queued", "running", "succeeded", "failed", "cancelled", "lost")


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
    only_on_hosts: tuple[str, ...] = ()  #: the data sets and jobs with blobs that only hosts have


class Loaded(Struct):
    """A saved snapshot that was read completely."""

    saved: SavedSnapshot
    machine: ClusterStateMachine
    blobs: tuple[StoredBlob, ...]


def load(path: Path) -> Loaded:
    """Returns the state and the blobs of a saved file, after checking all of it. Errors: Damaged, OSError."""
    machine = ClusterStateMachine()
    with _damage_of(path):
        saved = read_file(path, machine)
        with path.open("rb") as file:
            return Loaded(saved, machine, tuple(_checked(file, saved.end)))


def inspect(
    path: Path, beside: Mapping[str, BlobFile] = MappingProxyType({}), on_hosts: Collection[str] = ()
) -> Inspection:
    """Checks a snapshot file, and returns its summary.

    `beside` are the blobs that a backup keeps in separate files, and `on_hosts` those that only hosts had. Errors:
    Damaged, OSError.
    """
    loaded = load(path)
    saved, state = loaded.saved, loaded.machine.state
    tasks: Counter[str] = Counter()
    for job in state.jobs.values():
        counts = job.counts()
        tasks.update({field: getattr(counts, field) for field in _TASK_FIELDS})
    offsets = {blob.digest: blob.offset for blob in loaded.blobs}
    with path.open("rb") as file:

        def table(digest: str) -> Table:
            if digest in beside:
                return table_at(beside[digest].path)
            return table_in_file(file, offsets[digest]) if digest in offsets else ()

        attached = attachments_of(state, table)
    named, included = durable_blobs_of(state) | attached, {*offsets, *beside}
    return Inspection(
        file=str(path),
        size_bytes=os.stat(path).st_size,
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
        blobs_included=len(included),
        blob_bytes=sum(blob.size_bytes for blob in loaded.blobs)
        + sum(each.blob.size_bytes for each in beside.values()),
        blobs_missing=tuple(sorted(named.difference(included, on_hosts))),
        only_on_hosts=owners_of(state, on_hosts),
    )


def owners_of(state: ClusterState, digests: Collection[str]) -> tuple[str, ...]:
    """Returns in words what these blobs belong to, such as `data set images` and `job 42`."""
    wanted, named, owners = set(digests), set[str](), []
    for name, data_set in state.data_sets.items():
        if data_set.tree.digest in wanted:
            named.add(data_set.tree.digest)
            owners.append(f"data set {name}")
    wanted -= named
    for job in state.jobs.values() if wanted else ():
        if own := wanted.intersection(blobs_of_job(job)):
            named |= own
            owners.append(f"job {job.id}")
    return (*owners, *(f"blob {digest[:12]}" for digest in sorted(wanted - named)))


def _sorted(counts: Counter[str]) -> dict[str, int]:
    """Returns the counts sorted by name, without zeros."""
    return {word: counts[word] for word in sorted(counts) if counts[word]}


def _checked(file: BinaryIO, offset: int) -> Iterator[StoredBlob]:
    """Yields the blobs that follow the snapshot at `offset` in the file, each after verifying it."""
    for blob in read_blobs(file, offset):
        check(file, blob)
        yield blob


@contextmanager
def _damage_of(path: Path) -> Iterator[None]:
    """Turns the errors of reading a snapshot file into messages that name the file and say what to do."""
    try:
        yield
    except SnapshotTooNew as error:
        raise DepalmaError(
            f"{path} has format {error.found}; this release reads formats up to {error.known}: "
            "use the release that wrote it, or a newer one"
        ) from error
    except SnapshotDamaged as error:
        raise Damaged(f"{path} is damaged: {error.what}. Take another copy of it; nothing was changed") from error
    except BackupDamaged as error:
        raise Damaged(f"{path} is damaged: {error}. Take another copy of it; nothing was changed") from error
