"""Commits checkpoints: when a task asks, when it has exited, and at the intervals of its job.

A checkpoint replaces the state from which a task resumes, so half-written files must not be committed, yet the agent
cannot know a program's format. A request of the task, or its checkpoint exit code, vouches for the files. Nothing
vouches for a commit at an interval. It waits until the files have been unchanged for a while and none is open for
writing, and is refused if a program has crashed while writing them (crash_watch.py). The agent does this work, and not
a wrapper inside the task, so that an evicted task frees its GPU before the upload (docs/adr/0041).

A commit packs the directory, makes the archive durable in the store, and has the leader put its digest into the log.
Nothing of this is kept across a restart of the agent: a task repeats its request, and the state ignores repeats.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import time
from collections import deque
from collections.abc import Callable

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.blobs.blob_transfer import BlobTransfer, BlobUnavailable, NoRoomYet
from depalma.agent.checkpoints.directory import CheckpointDirectory, Listing, NotReady, sizes_of
from depalma.agent.checkpoints.script_crashes import LATE_FAILURE, CrashedSave, ScriptCrashes
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.events import (
    AWAITS_ROOM,
    DOUBTFUL_CHECKPOINT,
    DROPPED_FILES,
    EARLIER_FAILURE,
    UNKEPT_CHECKPOINT,
    LocalAttempt,
    WarnUser,
)
from depalma.agent.core.warnings import REQUEUE_ADVICE, has_died_of_own_requeue
from depalma.agent.host.host_facts import printable
from depalma.agent.runner import Runner
from depalma.agent.scratch.staging import StagingDirectory, name_of
from depalma.errors import CheckpointFailed
from depalma.files.names import left_out_text
from depalma.model import AttemptRef
from depalma.model.checkpoints import MAX_PENDING, Checkpoint, CommitWarning
from depalma.model.path_claims import linked_in_checkpoint
from depalma.model.protocol import CheckpointAnswer, CheckpointStored, FromAgent

log = logging.getLogger(__name__)

#: The pause before an upload, or a question to the leader, is repeated.
_AGAIN_S = 1.0
#: A commit fails after so many refused uploads while the cluster has a leader. An outage is waited out.
_MOST_REFUSALS = 5
#: Files count as complete once they have not changed for this part of the job's interval, within these bounds.
_QUIET_PART, _LEAST_QUIET_S, _MOST_QUIET_S = 0.25, 0.05, 10.0
#: How often the directory of a rank other than 0 is looked at.
_OTHER_RANK_EVERY_S = 5.0
#: A program may take so long to exit after its save has raised an error, as when a library uploads its logs first.
_SLOW_EXIT_S = 60.0
#: The topics of warnings.
_NOT_COMMITTED, _CRASHED_SAVE, _LEFT_OUT = "checkpoint", "crashed save", "checkpoint files"
_STORED_TOPICS = DOUBTFUL_CHECKPOINT, EARLIER_FAILURE, LATE_FAILURE, _LEFT_OUT, DROPPED_FILES
_EMPTY = "the directory {!r} is empty; write to $DEPALMA_CHECKPOINT"
#: A handler runs between any two statements. Looking for open files just before the signal would miss a save that
#: begins a moment later, or that is between two files.
_INTERRUPTED = (
    "the function has exited in a signal handler or an event loop, while it handled an exception, or by os._exit, "
    "perhaps in the middle of a save; let it return instead, or call depalma.checkpoint() before the exit"
)


class _Commits:
    """What is known of the commits of one attempt."""

    def __init__(self) -> None:
        """Starts the record of an attempt that has not committed a checkpoint through this agent yet."""
        self.one_at_a_time = asyncio.Lock()
        self.compare_at_s = 0.0  #: when files that look unchanged are next read, for a commit at an interval
        #: when the last commit was made, if the job's interval caused it and not the task
        self.unrequested_at_s = -math.inf
        self.answers: asyncio.Queue[CheckpointAnswer] = asyncio.Queue()
        self.stored: deque[Checkpoint] = deque(maxlen=MAX_PENDING)  #: the last checkpoints that the leader has recorded
        self.warnings: tuple[CommitWarning, ...] = ()  #: the warnings that were sent with the last checkpoint


class Committer(AttemptListener):
    """The checkpoints of this host's attempts. `send` takes frames for the leader, and drops them if there is none."""

    def __init__(
        self,
        core: AgentCore,
        runner: Runner,
        staging: StagingDirectory,
        blobs: BlobTransfer,
        crashes: ScriptCrashes,
        send: Callable[[FromAgent], object],
    ) -> None:
        self._core = core
        self._runner = runner
        self._staging = staging
        self._blobs = blobs
        self._crashes = crashes
        self._send = send
        self._commits: dict[AttemptRef, _Commits] = {}

    async def on_request(self, ref: AttemptRef, asked_ns: int) -> str:
        """Commits the directory of a running attempt. Returns the problem; empty if the commit is durable."""
        try:
            attempt = self._attempt(ref)
            if not attempt.keeps_checkpoints:
                # The request does not fail, because many programs have every rank save the same state and commit it.
                if await self._has_uncommitted_files(ref, self._live_directory(attempt)):
                    self._warn_of_unkept_files(attempt)
                return ""
            self._crashes.accept_changes(ref, is_requested=True)
            # The state recognises a repeated request by the time at which the task first asked. A time in the future
            # is not believed, since it would make all later commits look like repeats.
            await self._commit(attempt, self._live_directory(attempt), min(asked_ns, _now_ns()))
        except CheckpointFailed as error:
            if ref in self._commits and ref in self._core.attempts:  # The program may ignore the answer.
                self._warn(self._core.attempts[ref], str(error))
            return printable(str(error))
        return ""

    async def at_exit(self, ref: AttemptRef) -> str:
        """Commits what an attempt has left. Returns the problem; empty if the commit is durable."""
        try:
            attempt = self._attempt(ref)
            directory = _directory_in(str(self._staging.ended(ref)), attempt)
            report = self._core.uploading[ref]
            if report.outcome == "succeeded":
                self._crashes.warn_of_hidden_exit_code(attempt)
            # An empty directory may be all that a crashed save has left.
            or_modes = not self._crashes.has_failed_last(ref)
            if report.outcome == "succeeded" and not await self._has_uncommitted_files(
                ref, directory, or_modes=or_modes
            ):
                self._staging.note_verified(ref)
                self._crashes.warn_of_suspects(ref)
                return ""
            if attempt.is_interrupted:
                return _INTERRUPTED if await self._has_uncommitted_files(ref, directory) else ""
            # By the checkpoint exit code, the script itself says that the files are complete.
            if report.exit_code and report.exit_code == attempt.job.spec.checkpoint_exit_code:
                self._crashes.warn_of_suspects(ref)
            else:
                await self._check_no_crash(attempt, directory, has_succeeded=report.outcome == "succeeded")
            await self._warn_of_own_requeue(attempt, directory)
            await self._commit(attempt, directory, _now_ns(), at_exit=True)
        except CheckpointFailed as error:
            return printable(str(error))
        finally:
            self._runner.emit(WarnUser(ref, AWAITS_ROOM, ""))
        return ""

    async def _check_no_crash(
        self, attempt: LocalAttempt, directory: CheckpointDirectory, *, has_succeeded: bool
    ) -> None:
        """Raises CheckpointFailed if a program that crashed inside the script may have damaged the last state."""
        if not self._crashes.has_failures(attempt.ref):
            return
        files = await asyncio.to_thread(directory.listing)
        committed, present = self._staging.committed_sizes(attempt.ref), sizes_of(files)
        if has_succeeded:
            self._crashes.check_last_state(attempt, committed, present)
            return
        changed = self._staging.changed_names(attempt.ref, directory.name, files)
        # A write through a memory map may change neither size nor time.
        others = present.keys() - changed
        changed |= await asyncio.to_thread(self._staging.changed_contents, attempt.ref, directory, others)
        # The crash may be harmless, so it must cost nothing that was written.
        if present.keys() < committed.keys() and not changed:
            self._crashes.check_removal(attempt.ref, min(committed.keys() - present))
        self._crashes.check_in_time(attempt)
        self._crashes.check(attempt.ref, committed, changed, present)

    async def _warn_of_own_requeue(self, attempt: LocalAttempt, directory: CheckpointDirectory) -> None:
        """Warns that a signal handler may have requeued the job between two files of one save."""
        if not has_died_of_own_requeue(attempt) or DOUBTFUL_CHECKPOINT in attempt.warnings:
            return
        if await self._has_uncommitted_files(attempt.ref, directory):
            text = f"the checkpoint is committed, but a requeue may have interrupted its save; {REQUEUE_ADVICE}"
            self._runner.emit(WarnUser(attempt.ref, DOUBTFUL_CHECKPOINT, text))

    async def check_other_rank(self, ref: AttemptRef) -> None:
        """Warns if an ended attempt of a rank other than 0 has left checkpoint files."""
        attempt = self._core.attempts.get(ref)
        if attempt is None or not _may_lose_files_unwarned(attempt):
            return
        if await self._has_uncommitted_files(ref, _directory_in(str(self._staging.ended(ref)), attempt)):
            self._warn_of_unkept_files(attempt)

    async def _watch_other_rank(self, attempt: LocalAttempt) -> None:
        """Polls the checkpoint directory of a rank other than 0, and warns that files written there are not kept.

        The warning comes soon after the first save, while little work is at stake. Contents may be large, so they are
        not read.
        """
        while self._runs(attempt) and _may_lose_files_unwarned(attempt):
            directory = self._live_directory(attempt)
            with contextlib.suppress(CheckpointFailed):  # `check_other_rank` deals with a directory that stays so.
                files = await asyncio.to_thread(directory.listing)
                if (
                    files
                    and self._runs(attempt)
                    and not self._staging.looks_committed(attempt.ref, directory.name, files)
                ):
                    self._warn_of_unkept_files(attempt)
            await asyncio.sleep(_OTHER_RANK_EVERY_S)

    def _warn_of_unkept_files(self, attempt: LocalAttempt) -> None:
        text = (
            f"rank {attempt.rank} has written to its checkpoint directory, but only that of rank 0 is kept, and all "
            "ranks resume from it; gather a sharded state on rank 0"
        )
        self._runner.emit(WarnUser(attempt.ref, UNKEPT_CHECKPOINT, text))

    async def _has_uncommitted_files(
        self, ref: AttemptRef, directory: CheckpointDirectory, *, or_modes: bool = False
    ) -> bool:
        """Returns whether there are uncommitted files. A finished program may have deleted its checkpoint.

        With `or_modes`, a changed mode counts too, and so does a marker such as `mkdir ckpt/done`.
        """
        try:
            files = await asyncio.to_thread(directory.listing)
            if not files:
                return False
            if not await asyncio.to_thread(self._staging.is_committed, ref, directory, files):
                return True
            return or_modes and await asyncio.to_thread(self._staging.has_new_modes, ref, directory)
        except CheckpointFailed as error:
            # A directory that cannot be read, or has become a link, may hold a newer state. The commit names the cause.
            return not isinstance(error.__cause__, FileNotFoundError)

    def stored_archives(self) -> set[str]:
        """Returns the digests of each attempt's latest commits, including all that wait for the rest of a gang."""
        return {checkpoint.digest for commits in self._commits.values() for checkpoint in commits.stored}

    def take_answer(self, answer: CheckpointAnswer) -> None:
        """Passes the leader's answer to the commit that waits for it in `_ask_leader`."""
        if answer.attempt in self._commits:
            self._commits[answer.attempt].answers.put_nowait(answer)

    async def sampled(self, running: list[Running]) -> None:
        """Forgets the attempts that are gone. An attempt that has only ended may still have its last commit to make."""
        for ref in self._commits.keys() - self._core.attempts.keys():
            del self._commits[ref]

    # ------------------------------------------------------------ at intervals

    async def started(self, attempt: LocalAttempt) -> None:
        """Commits at the interval of the attempt's job, if that has one. A rank other than 0 is only watched."""
        executor = attempt.executor  # If the attempt moves, another call takes over.
        await self._watch_other_rank(attempt)
        every_s = attempt.job.spec.checkpoint_every_s
        if not (every_s and attempt.keeps_checkpoints):
            return
        quiet_s = min(max(every_s * _QUIET_PART, _LEAST_QUIET_S), _MOST_QUIET_S)
        due_s = time.monotonic() + every_s
        while self._runs(attempt) and attempt.executor == executor:
            if time.monotonic() < due_s - quiet_s:
                await asyncio.sleep(quiet_s)
                await self.report_late_failure(attempt.ref)
                continue
            problem, topic = "", _NOT_COMMITTED
            try:
                has_committed = await self._commit_if_quiet(attempt, quiet_s)
                # While there is nothing to commit, the next commit stays due, but does not become late.
                due_s = time.monotonic() + (every_s if has_committed else 0.0)
            except NotReady as error:
                if time.monotonic() > due_s + every_s:  # a whole interval late, so the user should know
                    due_s, problem = time.monotonic(), str(error)
            except CheckpointFailed as error:
                due_s, problem = time.monotonic() + every_s + quiet_s, str(error)
                topic = _CRASHED_SAVE if isinstance(error, CrashedSave) else topic
            if problem and self._runs(attempt):
                self._warn(attempt, problem, topic)
            await self.report_late_failure(attempt.ref)

    async def report_late_failure(self, ref: AttemptRef) -> None:
        """Repeats the last commit with a warning if a program has failed since that may have had a part in it."""
        attempt, commits = self._core.attempts.get(ref), self._commits.get(ref)
        if not (attempt and commits and attempt.job.spec.checkpoint_every_s):
            return
        async with commits.one_at_a_time:
            if not commits.stored:
                return
            report = self._core.uploading.get(ref)
            is_soon_after = time.monotonic() < commits.unrequested_at_s + _SLOW_EXIT_S
            if has_program_failed := self._crashes.may_have_committed_crash(attempt):
                self._crashes.warn_of_suspects(ref)
            # After a warning, a failure counts as a move or a timeout, and shows only as a refused commit.
            has_ended_badly = report is not None and (report.outcome == "failed" or report.checkpoint_problem != "")
            if has_task_failed := is_soon_after and has_ended_badly:
                text = "the checkpoint may be half written: the task failed just after --checkpoint-every had taken it"
                self._runner.emit(WarnUser(ref, LATE_FAILURE, text))
            if (has_program_failed or has_task_failed) and _warnings_of(attempt) != commits.warnings:
                with contextlib.suppress(CheckpointFailed):  # The attempt is gone.
                    await self._ask_leader(attempt, commits.stored[-1])

    async def _commit_if_quiet(self, attempt: LocalAttempt, quiet_s: float) -> bool:
        """Commits the checkpoint directory if its files stay unchanged for `quiet_s`. Returns whether it committed."""
        directory, executor = self._live_directory(attempt), self._core.executors.by_id[attempt.executor]
        began_s = executor.head_since_s  # This changes if the task is suspended and resumed meanwhile.
        before = await asyncio.to_thread(directory.listing)
        await asyncio.sleep(quiet_s)
        # A task that was stopped or told to end may be quiet although it has written only half of its files.
        was_disturbed = executor.suspended or executor.head_since_s != began_s or attempt.forced_outcome
        if was_disturbed or not self._runs(attempt):
            return False
        if not before:
            raise NotReady(_EMPTY.format(directory.name))
        if await self._is_unchanged(attempt, directory, before):
            return False
        await asyncio.to_thread(directory.check_closed)
        if await self._crashes.must_await_exit(attempt):
            return False
        await self._commit(attempt, directory, _now_ns(), expected=before)
        return True

    async def _is_unchanged(self, attempt: LocalAttempt, directory: CheckpointDirectory, files: Listing) -> bool:
        """Returns whether nothing was written since the last version. Contents are compared once in an interval."""
        commits = self._of(attempt)
        if not self._staging.looks_committed(attempt.ref, directory.name, files):
            return False
        if time.monotonic() >= commits.compare_at_s:
            if not await asyncio.to_thread(self._staging.is_committed, attempt.ref, directory, files):
                self._staging.note_changed(attempt.ref)
                return False
            commits.compare_at_s = time.monotonic() + attempt.job.spec.checkpoint_every_s
        return True

    def _warn(self, attempt: LocalAttempt, problem: str, topic: str = _NOT_COMMITTED) -> None:
        """Tells the user that a commit has failed. An empty problem withdraws the warning."""
        text = problem and f"the checkpoint was not committed: {problem}"
        self._runner.emit(WarnUser(attempt.ref, topic, text))

    # ------------------------------------------------------------ one commit

    async def _commit(
        self,
        attempt: LocalAttempt,
        directory: CheckpointDirectory,
        taken_ns: int,
        *,
        expected: Listing | None = None,
        at_exit: bool = False,
    ) -> None:
        """Packs a checkpoint directory, uploads the archive, and waits until the leader has recorded it.

        `expected` is given for a commit at an interval: it lists the files from before the quiet time, and the commit
        is refused if they have changed since. Errors: CheckpointFailed.
        """
        commits = self._of(attempt)
        archive = self._runner.root / "blobs" / "out" / f"{name_of(attempt.ref)}.checkpoint"
        async with commits.one_at_a_time:
            files = await asyncio.to_thread(directory.listing)
            if expected is not None:
                if files != expected:
                    raise NotReady(f"{min(files ^ expected).name!r} does not stop changing")
                changed = self._staging.changed_names(attempt.ref, directory.name, files)
                committed = self._staging.committed_sizes(attempt.ref)
                self._crashes.check(attempt.ref, committed, changed, sizes_of(files))
                self._crashes.accept_changes(attempt.ref, is_requested=False)
            # Every member of a gang has to commit, even if one of them writes the state of all.
            all_commit = attempt.argument.gang and not attempt.job.spec.hosts
            if not files and not all_commit:
                raise CheckpointFailed(_EMPTY.format(directory.name))
            try:
                hashes, left_out, modes = await asyncio.to_thread(directory.pack, files, archive, has_ended=at_exit)
                if not at_exit and not self._runs(attempt):  # the scratch directory may be the next task's by now
                    raise CheckpointFailed("the task has ended")
                self._runner.emit(WarnUser(attempt.ref, _LEFT_OUT, left_out_text("the checkpoint", left_out)))
                blob = await self._blobs.adopt(archive)
                await self._store_or_discard(attempt, Checkpoint(blob.digest, blob.size_bytes, taken_ns, at_exit))
                self._blobs.spare(blob.digest)  # The task has the files, so the archive can be evicted early.
                self._blobs.cache.evict()
            except (BlobUnavailable, OSError) as error:
                raise CheckpointFailed(f"it cannot be stored: {error}") from error
            finally:
                with contextlib.suppress(OSError):
                    archive.unlink()
            self._staging.note_committed(attempt.ref, directory.name, files, hashes, modes)
            commits.unrequested_at_s = -math.inf if expected is None else time.monotonic()
            for topic in (_NOT_COMMITTED, _CRASHED_SAVE):
                self._warn(attempt, "", topic)

    async def _store_or_discard(self, attempt: LocalAttempt, checkpoint: Checkpoint) -> None:
        """Stores a checkpoint in the cluster, and drops its archive from the cache if that fails."""
        cache = self._blobs.cache
        try:
            with cache.pinned(checkpoint.digest):
                await self._store(attempt, checkpoint)
        except (BlobUnavailable, CheckpointFailed):
            # The next commit packs the directory again, so refused archives would only pile up.
            cache.drop({checkpoint.digest} - cache.durable - cache.notes.by_digest.keys())
            raise

    async def _try_upload(self, attempt: LocalAttempt, checkpoint: Checkpoint) -> str:
        """Tries to upload a checkpoint's archive, and returns the problem, if any.

        If the store is full, the commit at an attempt's exit waits for room, since no other will follow. That of a
        running task fails with NoRoomYet: the task goes on, and commits later.
        """
        while True:
            try:
                return await self._blobs.try_upload(checkpoint.digest, awaits_hosts=not checkpoint.at_exit)
            except NoRoomYet as error:
                if not checkpoint.at_exit or attempt.is_cancelled:
                    raise
                text = f"the task has ended, and its last checkpoint waits for room: {error}"
                self._runner.emit(WarnUser(attempt.ref, AWAITS_ROOM, text))
            await asyncio.sleep(_AGAIN_S)
            # This raises if the attempt has left the host, which ends the wait.
            self._attempt(attempt.ref)

    async def _store(self, attempt: LocalAttempt, checkpoint: Checkpoint) -> None:
        """Uploads a checkpoint and has the leader record it, with retries. Errors: CheckpointFailed.

        Failures count against `_MOST_REFUSALS` only while the cluster has a leader, so an outage is waited out.
        """
        refusals = 0
        while True:
            lease_before = self._core.leases.until_s
            problem = await self._try_upload(attempt, checkpoint)
            if not problem:
                answer = await self._ask_leader(attempt, checkpoint)
                problem = answer.problem
                if not problem:
                    self._of(attempt).stored.append(checkpoint)
                    return
                if not answer.upload_again:
                    raise CheckpointFailed(problem)
            await asyncio.sleep(_AGAIN_S)
            # This raises if the attempt has left the host, which ends the retries.
            self._attempt(attempt.ref)
            refusals += self._core.leases.until_s > lease_before  # only a leader with a majority renews the lease
            if refusals >= _MOST_REFUSALS:
                raise CheckpointFailed(f"the masters do not take it: {problem}")

    async def _ask_leader(self, attempt: LocalAttempt, checkpoint: Checkpoint) -> CheckpointAnswer:
        """Asks the leader to record an uploaded checkpoint, with retries until it answers or the attempt is gone."""
        answers = self._of(attempt).answers
        attempt.may_have_checkpoint = True
        while True:
            self._attempt(attempt.ref)
            if self._core.connected:
                warnings = self._of(attempt).warnings = _warnings_of(attempt)
                self._send(CheckpointStored(attempt.ref, attempt.argument.fence, checkpoint, warnings))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_AGAIN_S):
                    answer = await answers.get()
                    while answer.taken_ns != checkpoint.taken_ns:  # This is a late answer to an earlier commit.
                        answer = await answers.get()
                    return answer

    def _attempt(self, ref: AttemptRef) -> LocalAttempt:
        """Returns the attempt. Errors: CheckpointFailed if it has left this host, or has no checkpoint directory."""
        attempt = self._core.attempts.get(ref)
        if attempt is None or not attempt.job.spec.checkpoint:
            raise CheckpointFailed("the task has ended, or its job has no checkpoint directory")
        return attempt

    def _runs(self, attempt: LocalAttempt) -> bool:
        """Returns whether an attempt is running and still has its scratch directory, which a later task may reuse."""
        return self._core.is_running(attempt) and bool(self._runner.scratch_of(attempt))

    def _live_directory(self, attempt: LocalAttempt) -> CheckpointDirectory:
        return _directory_in(self._runner.scratch_of(attempt), attempt)

    def _of(self, attempt: LocalAttempt) -> _Commits:
        """Returns the record of an attempt's commits, which is created on first use.

        If the attempt was taken over from an earlier agent, a warning is the only trace of a crashed save. It is turned
        into a warning that is stored with the next commits.
        """
        if attempt.ref not in self._commits and _CRASHED_SAVE in attempt.warnings:
            text = "the checkpoint may be half written: a program had failed before the agent of its host restarted"
            self._runner.emit(WarnUser(attempt.ref, DOUBTFUL_CHECKPOINT, text))
        return self._commits.setdefault(attempt.ref, _Commits())


def _warnings_of(attempt: LocalAttempt) -> tuple[CommitWarning, ...]:
    """Returns those warnings of an attempt that are stored with its commits."""
    topics = filter(attempt.warnings.get, _STORED_TOPICS)
    return tuple(CommitWarning(topic, attempt.warnings[topic]) for topic in topics)


def _may_lose_files_unwarned(attempt: LocalAttempt) -> bool:
    """Returns whether an attempt is of a rank whose checkpoint files are not kept, and has no warning of that yet."""
    is_other_rank = bool(attempt.job.spec.checkpoint) and not attempt.keeps_checkpoints
    return is_other_rank and UNKEPT_CHECKPOINT not in attempt.warnings


def _directory_in(scratch: str, attempt: LocalAttempt) -> CheckpointDirectory:
    return CheckpointDirectory(scratch, attempt.job.spec.checkpoint, linked_in_checkpoint(attempt.job.spec))


def _now_ns() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)
