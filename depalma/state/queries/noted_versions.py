"""Makes the notes of committed checkpoints, and matches those of hosts with the tasks of a restored state. [pure]"""

from __future__ import annotations

import hashlib
from collections.abc import Container, Iterable, Iterator
from itertools import chain

import msgspec

from depalma.model.restores import CommitNote
from depalma.state.cluster_state import ClusterState
from depalma.state.jobs import Job
from depalma.state.queue.gangs import committing_members
from depalma.state.resumption import Version

#: One version of a task, or of each committing member of its gang in the order of their ranks.
WholeVersion = tuple[CommitNote, ...]


def note_of(job: Job, index: int, version: Version) -> CommitNote:
    """Returns the note for a version of a task."""
    return CommitNote(
        job=job.id,
        task=index,
        identity=_identity(job, index),
        version=version.number,
        digest=version.digest,
        size_bytes=version.size_bytes,
        committed_at=version.committed_at,
        fence=version.fence,
        name=job.spec.name,
        user=job.spec.user,
    )


def _identity(job: Job, index: int) -> str:
    payload, place = job.argument_of(index)
    arguments = None if payload is None else payload.digest or payload.inline
    return hashlib.blake2b(msgspec.msgpack.encode((job.submitted_at, arguments, place)), digest_size=16).hexdigest()


def job_of(state: ClusterState, note: CommitNote) -> Job | None:
    """Returns the job of a note's task; None if the state does not have that task."""
    job = state.jobs.get(note.job)
    return job if job is not None and job.has(note.task) and _identity(job, note.task) == note.identity else None


def whole_versions(job: Job, index: int, notes: Iterable[CommitNote]) -> list[WholeVersion]:
    """Returns the versions of a task's gang, of the state or the notes, that lack no member. The highest is first."""
    members = committing_members(job, index)
    known = list(notes)
    for member in members:
        if kept := job.resumption and job.resumption.checkpoints.get(member):
            known += [note_of(job, member, version) for version in (kept.current, kept.other) if version]
    by_commit: dict[tuple[int, float], dict[int, CommitNote]] = {}
    for note in known:
        by_commit.setdefault((note.fence, note.committed_at), {})[note.task] = note
    whole = [tuple(parts[member] for member in members) for parts in by_commit.values() if sorted(parts) == members]
    return sorted(whole, key=lambda version: version[0].rank, reverse=True)


def notes_of_archives(job: Job, digests: set[str]) -> Iterator[CommitNote]:
    """Yields the notes of a job's whole versions that have one of these archives. The job may change meanwhile."""
    seen: set[int] = set()
    for index, kept in list(job.resumption.checkpoints.items()) if job.resumption else ():
        if index not in seen and any(version and version.digest in digests for version in (kept.current, kept.other)):
            seen.update(committing_members(job, index))
            parts = chain.from_iterable(whole_versions(job, index, ()))
            yield from (note for note in parts if note.digest in digests)


def is_inherited(heir: Job, note: CommitNote, of_source: Container[str]) -> bool:
    """Returns whether a task has never committed, or its whole gang has only committed its source's archives again."""
    checkpoints = heir.resumption.checkpoints if heir.resumption else {}
    if note.task in checkpoints and not checkpoints[note.task].fence:
        return True  # The source need not have that archive any more, as after a retry.
    of_gang = filter(None, map(checkpoints.get, committing_members(heir, note.task)))
    versions = (version for kept in of_gang for version in (kept.current, kept.other) if version)
    parts = (version for version in versions if version.committed_at == note.committed_at)
    return note.digest in of_source and all(part.digest in of_source for part in parts)


def is_unused(state: ClusterState, note: CommitNote) -> bool:
    """Returns whether a noted version is further on than all that the state has of its task, or has given up."""
    job = job_of(state, note)
    return job is None or (not job.removed and note.version > job.checkpoint_number(note.task))
