"""Finds the files for which a job is to have a task each, and gives it these tasks, and their partners.

Nothing is remembered here. A new leader sees which jobs still wait, and does their work again.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import Callable, Iterable, Mapping
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from depalma import items
from depalma.common.blob_files.errors import BadBlob, NoMajority, UnknownBlob, Unreachable
from depalma.common.blob_files.tree_reading import TreeIndex, read_index
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import ArchiveError, Rejected
from depalma.master.blobs.service import BlobService
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.file_matches import NoFiles, task_paths
from depalma.master.leader.job_outputs import NO_FILES, TOO_MANY, JobFiles, has_too_many_tasks, named_files_of
from depalma.master.leader.job_packing import pack_tree, upload_tree
from depalma.master.leader.pairing import NoPartners, pairing_of
from depalma.master.state.commands import AddFileTasks, PairTasks
from depalma.master.state.jobs import Job
from depalma.master.state.pairs import Pairing
from depalma.master.state.queue.dependencies import seeks_partners
from depalma.model import INLINE_LIMIT_BYTES, JobSpec, Payload
from depalma.model.data.each_file import giver_of, source_text
from depalma.model.jobs import Columns, EachFile
from depalma.model.protocols.blobs import FILES_GONE, HOST_AWAY
from depalma.model.submission.item_names import groups_of

log = logging.getLogger(__name__)

#: An error that may pass, such as a full disk, fails the job when it has come so often.
_TRIES = 5
_PAUSE_S = 1.0
_PROBLEM_CHARACTERS = 2000


class FoundFiles(Struct, frozen=True):
    """The tasks of a job. `Job.take_tasks` applies them."""

    count: int
    arguments: Payload  #: the paths, packed. It is inline whatever its size, so that a trial needs to store nothing
    each_file: EachFile  #: with its tree


async def tree_index(blobs: BlobService, tree: Payload) -> TreeIndex:
    """Reads the index of a tree from wherever it is. Errors: UnknownBlob, BadBlob, ArchiveError."""
    return await blobs.read_chunked(tree.digest, partial(read_index, digest=tree.digest))


async def find_files(blobs: BlobService, jobs: Mapping[int, Job], spec: JobSpec) -> FoundFiles:
    """Returns the files that match the pattern of a job. If they are those of another job, that must have ended.

    Errors: NoFiles, ArchiveError; BadBlob, UnknownBlob, NoMajority and OSError, which may pass.
    """
    own, giver = spec.each_file, giver_of(spec)
    assert own is not None
    if giver is not None:
        tree, packed_from = await _tree_of(blobs, jobs, giver.job, spec.user)
        own = replace(own, tree=tree, packed_from=packed_from)
    if own.tree is None:
        raise NoFiles("the data set has no version")
    index = await tree_index(blobs, own.tree)
    # A stored job of 0.7, which has no `option_places`, keeps the meaning that its pattern had.
    paths = await asyncio.to_thread(task_paths, index, own.pattern, all_files=not spec.option_places)
    if spec.by:
        await asyncio.to_thread(_check_names, spec, paths)
    packed = items.pack([path.encode(errors="surrogateescape") for path in paths])
    return FoundFiles(len(paths), Payload(inline=packed, size_bytes=len(packed)), own)


def _check_names(spec: JobSpec, paths: list[str]) -> None:
    """Refuses files to which `by` does not give a name each. Errors: NoFiles."""
    try:
        groups = groups_of(spec.by, spec.columns or Columns(), [(path,) for path in paths])
    except ValueError as error:
        raise NoFiles(f"by: {error}") from None
    for name, (first, *others) in groups.members.items():
        if others:
            advice = "a task has one file, so group their results in a job that follows this one"
            raise NoFiles(f"by: {paths[first]!r} and {paths[others[0]]!r} both have the name {name!r}; {advice}")


async def _tree_of(blobs: BlobService, jobs: Mapping[int, Job], job_id: int, user: str) -> tuple[Payload, str]:
    """Returns the results of an ended job as a durable tree, and the hash by which a later job finds that again."""
    source = jobs.get(job_id)
    if source is None or source.removed:
        raise NoFiles(f"the files of job {job_id} are no longer kept")
    if has_too_many_tasks(source, None):
        raise NoFiles(TOO_MANY)
    files = await named_files_of(blobs, source, everything=False)
    if source.spec.reuse:  # It would have none of these if it had been reused.
        files = replace(files, left={}, needed_hosts=set())
    if not files:
        raise NoFiles(f"job {job_id} {NO_FILES}")
    stored = [(part.archive.digest, part.directory) for part in files.stored]
    key = hashlib.sha256(repr((stored, files.left)).encode()).hexdigest()
    packed_from = "" if files.left else key  # No digest tells what was left on a host.
    if packed_from and (tree := _earlier_tree(jobs.values(), packed_from, user)):
        with contextlib.suppress(UnknownBlob):
            await blobs.ensure_majority(tree.digest)
            return tree, packed_from
    return await blobs.tasks.run(("tree", key), partial(_new_tree, blobs, files)), packed_from


def _earlier_tree(jobs: Iterable[Job], packed_from: str, user: str) -> Payload | None:
    """Returns the tree that another job of this user has of the same stored outputs."""
    for job in jobs:
        own = job.spec.each_file
        if own is not None and own.packed_from == packed_from and job.spec.user == user and not job.removed:
            return own.tree
    return None


async def _new_tree(blobs: BlobService, files: JobFiles) -> Payload:
    """Has a host pack files into a tree, which takes none of its slots. Each request waits a while for the host."""
    while True:
        packed = await pack_tree(blobs.hosts, files)
        if packed is not None and await upload_tree(blobs.hosts, packed):
            return Payload(digest=packed.tree.digest, size_bytes=packed.tree.size_bytes)
        await asyncio.sleep(_PAUSE_S / 10)


class FileTasks:
    """The leader's service. `on_end` is told of each piece of work that has ended, and reports its exception."""

    def __init__(self, context: LeaderContext, on_end: Callable[[asyncio.Task[None]], None]) -> None:
        self._context = context
        self._on_end = on_end
        self._searches: dict[int, asyncio.Task[None]] = {}

    def changed(self, job: Job) -> None:
        """Begins to look for files or partners, if it is their turn. A new leader calls this for all jobs."""
        state = self._context.state
        waiters = state.dependents.each.get(job.id, ()) if job.spec.each_file else ()  # It may just have got its tasks.
        for one in (job, *map(state.jobs.__getitem__, waiters)):
            if self._is_due(one) and one.id not in self._searches:
                self._searches[one.id] = asyncio.create_task(self._give_tasks(one.id), name=f"tasks of job {one.id}")
                self._searches[one.id].add_done_callback(self._on_end)

    def _is_due(self, job: Job) -> bool:
        return job.seeks_files or seeks_partners(self._context.state.jobs, job)

    def end(self) -> None:
        """Stops all work."""
        for search in self._searches.values():
            search.cancel()

    async def _give_tasks(self, job_id: int) -> None:
        """Proposes the tasks and the partners of a job, or its failure, until it no longer waits for them."""
        context, failures = self._context, 0
        try:
            while (job := context.state.jobs.get(job_id)) and self._is_due(job):
                giver = giver_of(job.spec) if job.seeks_files else None
                command_of = self._file_tasks if job.seeks_files else self._partners
                source = context.state.jobs.get(giver.job) if giver else None
                try:
                    if source is None or source.is_final:  # It may be retried after it has met the condition `any`.
                        await context.execute(await command_of(job, is_last_try=failures + 1 >= _TRIES))
                        continue
                except (Rejected, NotLeader, OutcomeUnknown, NoMajority, BadBlob, UnknownBlob, OSError) as error:
                    log.info("the tasks of job %d: %s", job_id, error)
                    failures += isinstance(error, BadBlob | UnknownBlob | OSError) and not _needs_host(error)
                await asyncio.sleep(_PAUSE_S)
        finally:
            del self._searches[job_id]

    async def _file_tasks(self, job: Job, *, is_last_try: bool) -> AddFileTasks:
        """Returns the log command with a job's tasks or its failure. Errors: those of `find_files` that may pass."""
        context = self._context
        try:
            found = await find_files(context.blobs, context.state.jobs, job.spec)
            arguments, own = await self._stored(found.arguments), found.each_file
            return AddFileTasks(job.id, own.tree or Payload(), arguments, found.count, context.wall(), own.packed_from)
        except (NoFiles, ArchiveError, BadBlob, UnknownBlob, OSError) as error:
            is_final = isinstance(error, NoFiles | ArchiveError) or getattr(error, "code", "") == FILES_GONE
            if not is_final and (_needs_host(error) or not is_last_try):
                raise
            problem = f"--each-file {source_text(job.spec)[:_PROBLEM_CHARACTERS]}: {str(error)[:_PROBLEM_CHARACTERS]}"
            return AddFileTasks(job.id, Payload(), Payload(), 0, context.wall(), problem=problem)

    async def _partners(self, job: Job, *, is_last_try: bool) -> PairTasks:
        """Returns the log command with a job's partners or its failure. Errors: those of `Pairer` that may pass."""
        context = self._context
        try:
            pairing = await pairing_of(context.blobs, context.state.jobs, job)
            arguments = pairing.arguments and await self._stored(pairing.arguments)
            return PairTasks(job.id, replace(pairing, arguments=arguments), context.wall())
        except (NoPartners, BadBlob, UnknownBlob, OSError) as error:
            if not isinstance(error, NoPartners) and (_needs_host(error) or not is_last_try):
                raise
            return PairTasks(job.id, Pairing(), context.wall(), f"--after-each: {str(error)[:_PROBLEM_CHARACTERS]}")

    async def _stored(self, arguments: Payload) -> Payload:
        """Returns inline arguments as the log may have them."""
        if arguments.size_bytes <= INLINE_LIMIT_BYTES:
            return arguments
        return Payload(digest=await self._context.blobs.put_bytes(arguments.inline), size_bytes=arguments.size_bytes)


def _needs_host(error: Exception) -> bool:
    """Returns whether an error only says that a machine is away, for which a job waits however long it takes."""
    return isinstance(error, Unreachable) or getattr(error, "code", "") == HOST_AWAY
