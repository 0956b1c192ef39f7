"""Gives the tasks of a job their keys.

Equal tasks are numbered, so that a hundred random samples do not all become copies of the first. Each gets the number
that the earlier task of its name had. So it keeps its own result when an equal row is inserted before it.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Mapping
from itertools import count

from blake3 import blake3

from depalma.common.event_loop import Slices
from depalma.master.leader.reuse.given import Given
from depalma.master.leader.reuse.index import KeyIndex
from depalma.master.state.jobs import Job
from depalma.model.submission.item_names import has_names
from depalma.model.submission.reuse import KEY_BYTES


def _key(digest: bytes, number: int) -> bytes:
    return blake3(b"%b%d" % (digest, number)).digest(KEY_BYTES)


class Numbering:
    """Serves one job. `given_to` returns what the tasks of an earlier one were given. Errors: contents.UNREADABLE."""

    def __init__(self, given: Given, jobs: Mapping[int, Job], given_to: Callable[[Job], Given]) -> None:
        self.given = given
        self._jobs = jobs
        self._given_to = given_to
        self._slices = Slices()
        self._last: Counter[bytes] = Counter()  #: by digest, the highest number that has been tried
        self._earlier: dict[tuple[bytes, object], deque[bytes]] = {}  #: the keys of earlier tasks, by digest and name
        self._names_by_key: dict[bytes, object] = {}  #: of the same tasks
        self._names: set[object] | None = None  #: of this job's tasks

    async def new_key(self, task: int, index: KeyIndex) -> bytes:
        """Returns the key for a task that has none."""
        job, digest = self.given.job, await self.given.digest_of(task)
        if has_names(job.spec):
            if digest not in self._last:
                await self._note_earlier(digest, index)
            own = self._earlier.get((digest, await self.given.identity_of(task)))
            while own:
                if not index.is_taken(key := own.popleft(), job.id):
                    return key
        while True:
            self._last[digest] += 1
            key = _key(digest, self._last[digest])
            if not index.is_taken(key, job.id) and not await self._is_another_tasks(key):
                return key

    async def _note_earlier(self, digest: bytes, index: KeyIndex) -> None:
        self._last[digest] = 0
        for number in count(1):
            if (key := _key(digest, number)) not in index:
                return
            if found := next(index.find(self._jobs, key), None):
                name = self._names_by_key[key] = await self._given_to(self._jobs[found[0]]).identity_of(found[1])
                self._earlier.setdefault((digest, name), deque()).append(key)
            await self._slices.pause_if_due()

    async def _is_another_tasks(self, key: bytes) -> bool:
        """Returns whether the earlier task with this key has the name of a task of this job."""
        if key not in self._names_by_key:
            return False
        if self._names is None:
            job, self._names = self.given.job, set()
            for task in range(job.first, job.first + job.total):
                self._names.add(await self.given.identity_of(task))
                await self._slices.pause_if_due()
        return self._names_by_key[key] in self._names
