"""Compares the queued tasks of a job with earlier ones."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from functools import partial
from itertools import batched, chain

from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.common.event_loop import Slices, in_slices
from depalma.master.leader.agent_queries import AgentQueries
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.reuse.contents import Contents
from depalma.master.leader.reuse.given import Given
from depalma.master.leader.reuse.index import KeyIndex
from depalma.master.leader.reuse.numbering import Numbering
from depalma.master.leader.reuse.stamps import stamps_of
from depalma.master.state.commands import ReuseTasks
from depalma.master.state.handlers.reuse import has_reusable_result
from depalma.master.state.jobs import Job
from depalma.master.state.queue.gangs import checkpoint_owner, positions_with
from depalma.master.state.task_keys import TaskId
from depalma.model.submission.reads import stamps_bytes
from depalma.model.submission.reuse import KEY_BYTES

#: So many tasks are compared for one log command.
_AT_ONCE = 5_000


def due_tasks(job: Job) -> list[int]:
    """Returns the first queued tasks that have no key yet, in whole gangs."""
    assert job.keys is not None
    tasks: list[int] = []
    position = job.keys.first_due(job.states)
    while position >= 0 and len(tasks) < _AT_ONCE:
        together = positions_with(job, job.first + position)
        tasks += (job.first + one for one in together)
        position = job.keys.next_due(job.states, together.stop)
    return tasks


class Comparer:
    """What one leader knows of the keys of tasks, and of the contents of blobs."""

    def __init__(self, context: LeaderContext, queries: AgentQueries) -> None:
        self._context = context
        self._queries = queries
        self.contents = Contents(context.blobs)
        self._index: KeyIndex | None = None
        self._indexing = asyncio.Lock()
        self._forgotten = 0  #: tasks that may still be in the index

    def given_to(self, jobs: Mapping[int, Job], job: Job) -> Given:
        return Given(self._context, self.contents, jobs, job)

    def numbering_of(self, jobs: Mapping[int, Job], job: Job) -> Numbering:
        earlier = self._context.state.jobs
        return Numbering(self.given_to(jobs, job), earlier, partial(self.given_to, earlier))

    def forget(self, job: Job) -> None:
        """Notes that the state has dropped a job. The index is made anew when half of it may be of such jobs."""
        self._forgotten += job.total
        if self._index is not None and 2 * self._forgotten > self._index.entries:
            self._index = None

    async def index(self) -> KeyIndex:
        async with self._indexing:
            if self._index is not None:
                return self._index
            index = self._index = KeyIndex()  # `remember` adds to it meanwhile.
            self._forgotten = 0
            try:
                await in_slices(index.add_jobs(list(self._context.state.jobs.values())))
            except asyncio.CancelledError:  # The caller of a dry run has gone.
                self._index = None
                raise
            return index

    def remember(self, job: Job, command: ReuseTasks) -> None:
        """Adds the keys of a log command that has been applied."""
        if self._index is not None:
            for task, key in zip(command.indices, batched(command.keys, KEY_BYTES, strict=True), strict=True):
                self._index.add(bytes(key), job, task)

    async def compare(self, numbering: Numbering, tasks: list[int]) -> ReuseTasks:
        """Returns the log command for some `due_tasks`. Errors: contents.UNREADABLE, NoMajority."""
        given = numbering.given
        job, index, slices = given.job, await self.index(), Slices()
        given.new_stamps = await self._stamps(given, tasks) if stamps_bytes(job.spec) else {}
        keys: list[bytes] = []
        equal: list[tuple[int, int, int]] = []
        for gang in batched(tasks, job.request.gang or 1, strict=True):
            keys += [await numbering.new_key(task, index) for task in gang]
            # Members that have run together are reused together. The first one's key says that it is the first.
            for earlier, first in () if job.spec.no_reuse else index.find(self._context.state.jobs, keys[-len(gang)]):
                members = [(earlier, first + rank) for rank in range(len(gang))]
                if await self._are_stored(zip(members, keys[-len(gang) :], strict=True)):
                    equal += ((task, *member) for task, member in zip(gang, members, strict=True))
                    break
            await slices.pause_if_due()
        stamps = b"".join(given.new_stamps.values())
        return ReuseTasks(job.id, tuple(tasks), b"".join(keys), tuple(equal), self._context.wall(), stamps)

    async def _stamps(self, given: Given, tasks: list[int]) -> dict[int, bytes]:
        """Returns by task the stamps of its paths, as they are now. Errors: contents.UNREADABLE."""
        paths, slices = {}, Slices()
        for task in tasks:
            paths[task] = await given.paths_of(task)
            await slices.pause_if_due()
        found = await stamps_of(self._context.state, self._queries, given.job, chain(*paths.values()))
        return {task: b"".join(map(found.__getitem__, its)) for task, its in paths.items()}

    async def _are_stored(self, tasks: Iterable[tuple[TaskId, bytes]]) -> bool:
        """Returns whether these tasks have these keys, and the cluster still has all that they have produced."""
        blobs = self._context.blobs
        for (job_id, index), key in tasks:
            job = self._context.state.jobs.get(job_id)
            if job is None or not has_reusable_result(job, index, key) or (outcome := job.outcome(index)) is None:
                return False
            digests = [payload.digest for payload in (outcome.result, outcome.outputs) if payload and payload.digest]
            digests += job.resumption.digests_for(checkpoint_owner(job, index)) if job.resumption else ()
            try:
                for digest in digests:
                    if not blobs.has(digest):
                        await blobs.ensure_majority(digest)
            except UnknownBlob, BadBlob:
                return False
        return True
