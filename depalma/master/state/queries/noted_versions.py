"""Makes the notes of committed checkpoints, and matches those of hosts with the tasks of a restored state. [pure]"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from itertools import chain

import msgspec
from msgspec.structs import astuple, replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.gangs import checkpoint_owner, committing_members
from depalma.master.state.resumption import Version
from depalma.model.data.checkpoints import INHERITED, CommitNote

#: One version of a task, or of each committing member of its gang in the order of their ranks.
WholeVersion = tuple[CommitNote, ...]


def note_of(job: Job, index: int, version: Version) -> CommitNote:
    """Returns the note by which a committed checkpoint of a task can be found again after the cluster is restored."""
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
        origin=version.recorded_origin,
        values=version.values,
        ranks=version.ranks,
    )


def notes_of_ranks(job: Job, note: CommitNote) -> list[CommitNote]:
    """Returns a note for each archive that the other ranks have in a version, so that their hosts keep these too."""
    notes = []
    for rank, digest, size_bytes in map(astuple, note.ranks):
        if rank < job.spec.hosts:
            task = note.task + rank
            identity = _identity(job, task)
            notes.append(replace(note, task=task, identity=identity, digest=digest, size_bytes=size_bytes, ranks=()))
    return notes


def _identity(job: Job, index: int) -> str:
    """Returns a hash of a task's submission time and arguments, so that a note matches no other task of that number."""
    payload, place = job.argument_of(index)
    arguments = None if payload is None else payload.digest or payload.inline
    return hashlib.blake2b(msgspec.msgpack.encode((job.submitted_at, arguments, place)), digest_size=16).hexdigest()


def job_of(state: ClusterState, note: CommitNote) -> Job | None:
    """Returns the job that a note about a committed checkpoint belongs to; None if the state lacks that very task."""
    job = state.jobs.get(note.job)
    return job if job is not None and job.has(note.task) and _identity(job, note.task) == note.identity else None


def whole_versions(job: Job, index: int, notes: Iterable[CommitNote]) -> list[WholeVersion]:
    """Returns the checkpoint versions, from the state or from `notes`, for which every committing member of the task's
    gang has an archive. The highest comes first.
    """
    members = committing_members(job, index)
    known = [note for note in notes if note.task in members]
    for member in members:
        if kept := job.resumption and job.resumption.checkpoints.get(member):
            known += [note_of(job, member, version) for version in kept.versions]
    by_commit: dict[tuple[int, float], dict[int, CommitNote]] = {}
    for note in known:  # Of two notes of one version, the later has the files that a rank has added.
        by_commit.setdefault((note.fence, note.committed_at), {})[note.task] = note
    whole = [tuple(parts[member] for member in members) for parts in by_commit.values() if sorted(parts) == members]
    return sorted(whole, key=lambda version: version[0].rank, reverse=True)


def notes_of_archives(job: Job, digests: set[str]) -> Iterator[CommitNote]:
    """Yields the notes of the job's checkpoints whose archives are among `digests`.

    Only versions count that all members of a gang have committed, and that were not inherited from another job. The job
    may change between two notes.
    """
    seen: set[int] = set()
    for index, kept in list(job.resumption.checkpoints.items()) if job.resumption else ():
        if index not in seen and any(not digests.isdisjoint(version.digests) for version in kept.versions):
            seen.update(committing_members(job, index))
            for note in chain.from_iterable(whole_versions(job, index, ())):
                if not is_inherited(job, note):
                    yield from (one for one in (note, *notes_of_ranks(job, note)) if one.digest in digests)


def is_inherited(job: Job, note: CommitNote) -> bool:
    """Returns whether a version of the state may be the one that its task got by `--checkpoint DIR=job:N`.

    Such a version gets no note: job N may get further after a restore, and the note would keep its heir behind.
    Releases before 0.7 did not mark it. So the older one of two such versions can pass for it, but never the newest.
    """
    if note.origin:
        return note.origin == INHERITED
    kept = job.resumption.checkpoints.get(note.task) if job.resumption else None
    if kept is None or kept.current is None or not any(dependency.checkpoint for dependency in job.spec.after):
        return False
    oldest = kept.versions[-1]
    # `left_by` is 0 in an inherited version, and None in one that was found after a restore.
    return note.version == oldest.number and oldest.left_by == 0 and oldest.fence != kept.fence


def own_number(job: Job, index: int) -> int:
    """Returns the number of the newest version that a task has committed itself; 0 if there is none."""
    kept = job.resumption.checkpoints.get(index) if job.resumption else None
    newest = kept.newest if kept else None
    return 0 if newest is None or is_inherited(job, note_of(job, index, newest)) else newest.number


def is_unused(state: ClusterState, note: CommitNote) -> bool:
    """Returns whether a noted checkpoint is newer than any that its task has, or belongs to no task of the state."""
    job = job_of(state, note)
    return job is None or (not job.removed and note.version > own_number(job, checkpoint_owner(job, note.task)))
