"""Makes the archive of a version durable, and has the leader put its digest into the log.

Nothing of this is kept across a restart of the agent: a task repeats its request, and the state ignores repeats.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.blobs.blob_transfer import BlobTransfer, BlobUnavailable, NoRoomYet
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.events import AWAITS_ROOM, LocalAttempt, WarnUser
from depalma.errors import CheckpointFailed
from depalma.model import AttemptRef
from depalma.model.data.checkpoints import MAX_PENDING, Checkpoint, CommitWarning
from depalma.model.protocols.agents import CheckpointAnswer, CheckpointStored, FromAgent

#: The pause before an upload, or a question to the leader, is repeated.
_AGAIN_S = 1.0
#: A commit fails after so many refused uploads while the cluster has a leader. An outage is waited out.
_MOST_REFUSALS = 5


class VersionStore(AttemptListener):
    """`send` takes frames for the leader, and drops them if there is none. Errors of all methods: CheckpointFailed."""

    def __init__(
        self,
        core: AgentCore,
        blobs: BlobTransfer,
        send: Callable[[FromAgent], object],
        warn: Callable[[WarnUser], None],
    ) -> None:
        self._core = core
        self._blobs = blobs
        self._send = send
        self._warn = warn
        self._answers: dict[AttemptRef, asyncio.Queue[CheckpointAnswer]] = defaultdict(asyncio.Queue)
        self._stored: dict[AttemptRef, deque[str]] = defaultdict(lambda: deque(maxlen=MAX_PENDING))

    def stored_archives(self) -> set[str]:
        """Returns the digests of each attempt's latest archives, including all that wait for the rest of a gang."""
        return set().union(*self._stored.values())

    def take_answer(self, answer: CheckpointAnswer) -> None:
        """Passes the leader's answer to the commit that waits for it."""
        if answer.attempt in self._answers:
            self._answers[answer.attempt].put_nowait(answer)

    async def sampled(self, running: list[Running]) -> None:
        """Forgets the attempts that are gone. One that has only ended may still have its last version to make."""
        for known in (self._answers, self._stored):
            for ref in known.keys() - self._core.attempts.keys():
                del known[ref]

    @contextlib.asynccontextmanager
    async def holding(self, attempt: LocalAttempt, archive: Path) -> AsyncIterator[tuple[str, int]]:
        """Takes an archive into the cache, and yields its digest and size. It is dropped again if the block fails."""
        cache, digest = self._blobs.cache, ""
        try:
            blob = await self._blobs.adopt(archive, is_own=True)
            with cache.pinned(digest := blob.digest):
                yield digest, blob.size_bytes
                self._stored[attempt.ref].append(digest)
        except (BlobUnavailable, OSError, CheckpointFailed) as error:
            # The next commit packs the directory again, so refused archives would only pile up.
            cache.drop({digest} - {""} - cache.durable - cache.notes.by_digest.keys())
            if isinstance(error, CheckpointFailed):
                raise
            raise CheckpointFailed(f"it cannot be stored: {error}") from error
        self._blobs.spare(digest)  # The task has the files, so the archive can be evicted early.
        cache.evict()

    async def store(
        self, attempt: LocalAttempt, checkpoint: Checkpoint, warnings: tuple[CommitWarning, ...] | None
    ) -> None:
        """Uploads the archive of a checkpoint, with retries. Unless `warnings` is None, the leader then records it."""
        refusals = 0
        while True:
            lease_before = self._core.leases.until_s
            problem = await self._try_upload(attempt, checkpoint) if checkpoint.digest else ""
            if not problem and warnings is not None:
                answer = await self._ask_leader(attempt, checkpoint, warnings)
                if answer.problem and not answer.upload_again:
                    raise CheckpointFailed(answer.problem)
                problem = answer.problem
            if not problem:
                return
            await asyncio.sleep(_AGAIN_S)
            self._check_is_here(attempt)
            refusals += self._core.leases.until_s > lease_before  # only a leader with a majority renews the lease
            if refusals >= _MOST_REFUSALS:
                raise CheckpointFailed(f"the masters do not take it: {problem}")

    async def _try_upload(self, attempt: LocalAttempt, checkpoint: Checkpoint) -> str:
        """Tries to upload a checkpoint's archive, and returns the problem, if any.

        If the store is full, the version at an attempt's exit waits for room, since no other will follow. That of a
        running task fails with NoRoomYet: the task goes on, and commits later.
        """
        while True:
            try:
                return await self._blobs.try_upload(checkpoint.digest, awaits_hosts=not checkpoint.at_exit)
            except NoRoomYet as error:
                if not checkpoint.at_exit or attempt.is_cancelled:
                    raise
                text = f"the task has ended, and its last checkpoint waits for room: {error}"
                self._warn(WarnUser(attempt.ref, AWAITS_ROOM, text))
            await asyncio.sleep(_AGAIN_S)
            self._check_is_here(attempt)

    async def _ask_leader(
        self, attempt: LocalAttempt, checkpoint: Checkpoint, warnings: tuple[CommitWarning, ...]
    ) -> CheckpointAnswer:
        """Asks the leader to record an uploaded checkpoint, with retries until it answers or the attempt is gone."""
        answers = self._answers[attempt.ref]
        while True:
            self._check_is_here(attempt)
            if self._core.connected:
                self._send(CheckpointStored(attempt.ref, attempt.argument.fence, checkpoint, warnings))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_AGAIN_S):
                    answer = await answers.get()
                    while answer.taken_ns != checkpoint.taken_ns:  # This is a late answer to an earlier commit.
                        answer = await answers.get()
                    return answer

    def _check_is_here(self, attempt: LocalAttempt) -> None:
        if attempt.ref not in self._core.attempts:
            raise CheckpointFailed("the task has ended")
