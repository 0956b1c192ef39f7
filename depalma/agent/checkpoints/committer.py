"""Makes versions of an attempt's state: when it commits, at its exit, at an interval, and when rank 0 needs its files.

The agent does this work, and not a wrapper inside the task, so that an evicted task frees its GPU before the upload
(docs/adr/0041). No files are judged: a bad version is harmless, since the task goes back from it (docs/adr/0073).
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import defaultdict
from functools import cache, partial

from msgspec.structs import replace

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.checkpoints.version_store import VersionStore
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.events import AWAITS_ROOM, DROPPED_FILES, LocalAttempt, WarnUser
from depalma.agent.host.host_facts import printable
from depalma.agent.monitor.image_changes import ImageChanges
from depalma.agent.monitor.kept_files import KeptFiles
from depalma.agent.monitor.written_files import open_for_writing
from depalma.agent.progress.tracker import ProgressTracker
from depalma.agent.runner import Runner
from depalma.agent.sampler import Sampler
from depalma.agent.scratch.checkpoint_directory import CheckpointDirectory, Listing, NotReady, Survey
from depalma.agent.scratch.staging import StagingDirectory, name_of
from depalma.common.files.globs import matches
from depalma.errors import ArchiveError, CheckpointFailed
from depalma.model import AttemptRef
from depalma.model.data.checkpoints import COMMIT, EXIT, INTERVAL, SIGNAL, Checkpoint, CommitWarning, RankFiles
from depalma.model.protocols.agents import AskRankFiles, RankFilesAnswer

#: The topic of the warning.
_NOT_COMMITTED = "checkpoint"


class _Commits:
    """What is known of the versions of one attempt."""

    def __init__(self) -> None:
        self.one_at_a_time = asyncio.Lock()
        self.compare_at_s = 0.0  #: when files that look unchanged are next read, for a version at an interval
        #: The last checkpoint of rank 0 for which this rank was asked, with the answer.
        self.asked: tuple[Checkpoint, asyncio.Task[RankFilesAnswer]] | None = None


class Committer(AttemptListener):
    """The checkpoints of this host's attempts."""

    def __init__(
        self,
        core: AgentCore,
        runner: Runner,
        sampler: Sampler,
        staging: StagingDirectory,
        store: VersionStore,
        progress: ProgressTracker,
    ) -> None:
        self._core = core
        self._runner = runner
        self._sampler = sampler
        self._staging = staging
        self._store = store
        self._progress = progress
        self._commits: dict[AttemptRef, _Commits] = defaultdict(_Commits)

    async def sampled(self, running: list[Running]) -> None:
        """Forgets the attempts that are gone."""
        for ref in self._commits.keys() - self._core.attempts.keys():
            del self._commits[ref]

    async def on_request(self, ref: AttemptRef, asked_ns: int) -> str:
        """Commits the directory of a running attempt. Returns the problem; empty if the commit is durable."""
        attempt = self._core.attempts.get(ref)
        if attempt is None or not attempt.job.spec.checkpoint:
            return "the task has ended, or its job has no checkpoint directory"
        try:
            # The state recognises a repeated request by the time at which the task first asked. A time in the future
            # is not believed, since it would make all later commits look like repeats.
            await self._make_version(attempt, _checkpoint(COMMIT, min(asked_ns, _now_ns())))
        except CheckpointFailed as error:
            self.warn(attempt, str(error))  # The program may ignore the answer.
            return printable(str(error))
        attempt.has_planned_version = True
        return ""

    async def at_exit(self, ref: AttemptRef) -> str:
        """Makes the version that an attempt leaves. Returns the problem; empty if it is durable, or was not needed."""
        attempt = self._core.attempts.get(ref)
        if attempt is None:
            return "the task has ended"
        try:
            directory = await self._directory(attempt, has_ended=True)
            # A finished program may have deleted its checkpoint.
            survey = await asyncio.to_thread(directory.survey) if directory.exists() else None
            if await self._is_needless(attempt, directory, survey or Survey()):
                self._staging.note_verified(ref)
                return ""
            # A rank without files of its own has nothing that a signal could have cut.
            origin = EXIT if attempt.follows_rank_0 and not (survey and survey.files) else attempt.exit_version
            await self._make_version(attempt, _checkpoint(origin, _now_ns()), survey)
        except CheckpointFailed as error:
            return printable(str(error))
        finally:
            self._runner.emit(WarnUser(ref, AWAITS_ROOM, ""))
        return ""

    async def _is_needless(self, attempt: LocalAttempt, directory: CheckpointDirectory, survey: Survey) -> bool:
        """Returns whether an attempt that has finished, or was killed, has saved nothing since its last version."""
        has_finished = self._core.uploading[attempt.ref].outcome == "succeeded"
        is_awaited = attempt.follows_rank_0 or (bool(attempt.argument.gang) and not attempt.job.spec.hosts)
        if is_awaited or not (has_finished or attempt.exit_version == SIGNAL):
            return False
        if attempt.job.spec.hosts > 1 and directory.exists():  # The other ranks may have saved.
            return not survey.files and self._staging.has_committed_files(attempt.ref)
        if not survey.files:
            return True
        if self._staging.has_new_modes(attempt.ref, survey.modes):
            return False
        return await asyncio.to_thread(self._staging.is_committed, attempt.ref, directory, survey.files)

    async def at_interval(self, attempt: LocalAttempt) -> bool:
        """Makes a version unless the files are unchanged, and returns whether it did. Errors: CheckpointFailed."""
        commits, directory = self._commits[attempt.ref], await self._directory(attempt)
        files = (await asyncio.to_thread(directory.survey)).files
        if self._staging.looks_committed(attempt.ref, directory.name, files):
            if time.monotonic() < commits.compare_at_s:  # Contents are compared once in an interval.
                return False
            if await asyncio.to_thread(self._staging.is_committed, attempt.ref, directory, files):
                commits.compare_at_s = time.monotonic() + attempt.job.spec.checkpoint_every_s
                return False
            self._staging.note_changed(attempt.ref)
        await self._make_version(attempt, _checkpoint(INTERVAL, _now_ns()))
        attempt.has_planned_version = True
        return True

    async def for_rank_0(self, question: AskRankFiles) -> RankFilesAnswer:
        """Stores the files of a rank that go with a checkpoint of rank 0. A repeated question gets the same answer."""
        attempt = self._core.attempts.get(question.attempt)
        if attempt is None or not self.runs(attempt):
            return RankFilesAnswer(question.request, is_running=False)
        commits = self._commits[attempt.ref]
        if commits.asked is None or commits.asked[0] != question.checkpoint:
            commits.asked = question.checkpoint, asyncio.create_task(self._rank_files(attempt, question.checkpoint))
        return replace(await commits.asked[1], request=question.request)

    async def _rank_files(self, attempt: LocalAttempt, of_rank_0: Checkpoint) -> RankFilesAnswer:
        try:
            if of_rank_0.at_exit and await self.files_of(attempt):
                return RankFilesAnswer(0)  # This rank may still be saving, so its own exit brings its files.
            origin = COMMIT if of_rank_0.at_exit else of_rank_0.origin
            own = await self._make_version(attempt, _checkpoint(origin, _now_ns()), is_for_rank_0=True)
        except CheckpointFailed as error:
            return RankFilesAnswer(0, problem=printable(str(error)), is_running=self.runs(attempt))
        return RankFilesAnswer(0, RankFiles(attempt.rank, own.digest, own.size_bytes))

    async def files_of(self, attempt: LocalAttempt) -> Listing:
        """Returns the files that a running attempt has in its checkpoint directory. Errors: CheckpointFailed."""
        directory = await self._directory(attempt)
        return (await asyncio.to_thread(directory.survey)).files if directory.exists() else frozenset()

    def runs(self, attempt: LocalAttempt) -> bool:
        """Returns whether an attempt is running and still has its scratch directory, which a later task may reuse."""
        return self._core.is_running(attempt) and bool(self._runner.scratch_of(attempt))

    def warn(self, attempt: LocalAttempt, problem: str) -> None:
        """Tells the user that no version could be made. An empty problem withdraws the warning."""
        text = problem and f"the checkpoint was not committed: {problem}"
        self._runner.emit(WarnUser(attempt.ref, _NOT_COMMITTED, text))

    async def _make_version(
        self,
        attempt: LocalAttempt,
        checkpoint: Checkpoint,
        survey: Survey | None = None,
        *,
        is_for_rank_0: bool = False,
    ) -> Checkpoint:
        """Packs an attempt's state, and waits until the leader has recorded it. Errors: CheckpointFailed.

        `checkpoint` says how and when it was taken, and is returned with the archive. With `is_for_rank_0`, that is
        only uploaded. A `survey` of an ended attempt's directory spares a walk.
        """
        ref, spec, has_ended = attempt.ref, attempt.job.spec, checkpoint.at_exit
        archive = self._runner.root / "blobs" / "out" / f"{name_of(ref)}.checkpoint"
        async with self._commits[ref].one_at_a_time:
            directory = await self._directory(attempt, has_ended=has_ended)
            is_gone = attempt.follows_rank_0 and not directory.exists()
            survey = survey or (Survey() if is_gone else await asyncio.to_thread(directory.survey))
            files = survey.files
            if checkpoint.origin == INTERVAL:
                await self._check_closed(attempt, directory)
            if spec.image and attempt.outputs and not has_ended:
                await asyncio.to_thread(_check_no_output_in_image, directory.scratch, attempt.outputs)
            # Every member of a gang has to commit, even if one of them writes the state of all.
            is_empty = not files and spec.hosts > 1 and has_ended
            if not (files or is_empty or attempt.follows_rank_0 or (attempt.argument.gang and not spec.hosts)):
                raise CheckpointFailed(f"the directory {directory.name!r} is empty; write to $DEPALMA_CHECKPOINT")
            checkpoint = replace(checkpoint, values=self._progress.values_of(attempt), is_empty=is_empty)
            try:
                outputs = await asyncio.to_thread(
                    self._staging.outputs_so_far, ref, directory.scratch, attempt.outputs, directory.name
                )
                if is_gone or (attempt.follows_rank_0 and not (files or outputs)):
                    await self._store.store(attempt, checkpoint, None if is_for_rank_0 else ())
                    return checkpoint
                known = None if has_ended else await asyncio.to_thread(self._staging.known_hashes, ref, files)
                hashes = await asyncio.to_thread(directory.pack, survey, outputs, archive, known=known)
                if not has_ended and not self.runs(attempt):  # the scratch directory may be the next task's by now
                    raise CheckpointFailed("the task has ended")
                async with self._store.holding(attempt, archive) as (digest, size_bytes):
                    checkpoint = replace(checkpoint, digest=digest, size_bytes=size_bytes)
                    await self._store.store(attempt, checkpoint, None if is_for_rank_0 else _warnings_of(attempt))
            except ArchiveError as error:
                raise CheckpointFailed(str(error)) from error
            except OSError as error:
                raise CheckpointFailed(f"it cannot be packed on this host: {error.strerror or error}") from error
            finally:
                with contextlib.suppress(OSError):
                    archive.unlink()
            # What another rank leaves at a bad end may become no version, so its host keeps these files too.
            if not (is_for_rank_0 or (attempt.follows_rank_0 and checkpoint.origin == SIGNAL)):
                self._staging.note_committed(ref, directory.name, survey, hashes)
                self.warn(attempt, "")
            return checkpoint

    async def _check_closed(self, attempt: LocalAttempt, directory: CheckpointDirectory) -> None:
        """Raises NotReady if a file is open for writing: a writer that only pauses has not finished."""
        try:
            pids = (await self._sampler.processes())[attempt.ref].all
        except (TimeoutError, KeyError) as error:
            raise NotReady("the processes of the task cannot be listed") from error
        if name := await asyncio.to_thread(open_for_writing, pids, directory.scratch, directory.name):
            raise NotReady(f"{name!r} is still open for writing")

    async def _directory(self, attempt: LocalAttempt, *, has_ended: bool = False) -> CheckpointDirectory:
        """Returns an attempt's checkpoint directory, without the files that another rank answers for."""
        spec = attempt.job.spec
        scratch = str(self._staging.ended(attempt.ref)) if has_ended else self._runner.scratch_of(attempt)
        if not scratch:
            raise CheckpointFailed("the task has ended")
        given = cache(partial(self._staging.was_given, attempt.ref))  # Most directories never need that list.
        # What the project or an input has put there is rank 0's, and is gone once there is a version.
        has_foreign_files = attempt.follows_rank_0 or bool(attempt.argument.checkpoint_ranks)
        return CheckpointDirectory(scratch, spec.checkpoint, lambda found: given()(found), has_foreign_files)


def _checkpoint(origin: str, taken_ns: int) -> Checkpoint:
    """Returns a checkpoint that has no archive yet."""
    return Checkpoint("", 0, taken_ns, origin in (EXIT, SIGNAL), origin)


def _check_no_output_in_image(scratch: str, globs: tuple[str, ...]) -> None:
    """Raises CheckpointFailed if a version would lack an output. Files leave the image only when their attempt ends."""
    for name in KeptFiles(ImageChanges(scratch)).unmoved_files():
        if any(matches(name, f"{glob}/**") for glob in globs):
            raise CheckpointFailed(f"the output {name!r} lies in the image; write it to $DEPALMA_SCRATCH")


def _warnings_of(attempt: LocalAttempt) -> tuple[CommitWarning, ...]:
    """Returns the warnings about files that an attempt's versions lack, which are stored with these."""
    text = attempt.warnings.get(DROPPED_FILES)
    return (CommitWarning(DROPPED_FILES, text),) if text else ()


def _now_ns() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)
