"""Fetches what attempts need before they start, and uploads their results, output files and output."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from functools import partial
from pathlib import Path

from depalma.agent.blobs.blob_transfer import BlobLost, BlobTransfer, BlobUnavailable, NoRoomYet
from depalma.agent.blobs.small_uploads import SmallUploads
from depalma.agent.code.log_replay import CodeLogReplay
from depalma.agent.core import events as ev
from depalma.agent.core.needs import BlobNeed, CodeNeed, Need
from depalma.agent.host.host_facts import printable
from depalma.agent.output.output_tails import OutputTails
from depalma.agent.scratch.fetch_faults import fault_of
from depalma.agent.scratch.staging import StagingDirectory
from depalma.common.files.task_files import NotWritten
from depalma.errors import ArchiveError, DepalmaError
from depalma.model import AttemptRef, Payload
from depalma.model.attempts.faults import Fault
from depalma.model.submission.reuse import ALL_FILES

log = logging.getLogger(__name__)

#: How often a finished task asks whether the store has room for it by now.
_ROOM_AGAIN_S = 2.0
_FETCH_FOR_S = 30.0
_FETCH_ERRORS = (DepalmaError, TimeoutError, OSError, ValueError)


class TaskData:
    """Carries out the actions Prepare and Upload, and answers them with events."""

    def __init__(
        self,
        blobs: BlobTransfer,
        code: CodeLogReplay,
        staging: StagingDirectory,
        tails: OutputTails,
        deliver: Callable[[ev.AnyEvent], None],
        may_wait_for_room: Callable[[AttemptRef], bool],
        is_busy: Callable[[], bool],
    ) -> None:
        self._small = SmallUploads(blobs, is_busy)
        self._may_wait_for_room = may_wait_for_room
        self._blobs = blobs
        self._code = code
        self._staging = staging
        self._tails = tails
        self._deliver = deliver

    async def fetch_blob(self, need: BlobNeed) -> None:
        """Fetches a blob that attempts need, and tells the core by Prepared or Unprepared."""
        digest = need.digest
        try:
            await self._blobs.have(digest, _FETCH_FOR_S)
        except BlobLost as error:
            self._give_back(need, f"no machine has blob {digest}", fault_of(error, digest))
        except _FETCH_ERRORS as error:
            self._give_back(need, _reason(error), fault_of(error, digest))
        else:
            self._deliver(ev.Prepared(need))
            self.evict()

    async def build_code_tree(self, need: CodeNeed) -> None:
        """Builds the version of the code log's files that attempts wait for, and tells the core the outcome."""
        try:
            digest = await self._code.have(need.index, _FETCH_FOR_S)
        except _FETCH_ERRORS as error:
            self._give_back(need, _reason(error), fault_of(error, ""))
        else:
            self._deliver(ev.Prepared(need, digest))
            self.evict()

    def _give_back(self, need: Need, reason: str, fault: Fault) -> None:
        """Gives back the attempts that need something which cannot be had. The leader decides what becomes of them."""
        log.warning("what a task needs cannot be had: %s", reason)
        self._deliver(ev.Unprepared(need, reason, fault=fault))

    def evict(self, is_short: Callable[[], bool] = bool) -> None:
        """Removes blobs that no attempt needs: beyond the limit of the cache, and while the disk `is_short`."""
        self._blobs.cache.evict(is_short)

    async def upload(self, action: ev.Upload, checkpoint_problem: str = "", reads_problem: str = "") -> None:
        """Uploads a result and output files, however long it takes, and the end of the output if that is possible.

        With a `reads_problem`, the attempt fails, and its files stay here.
        """
        with contextlib.ExitStack() as pins:  # Nothing may evict or free the blobs before the report names them.
            await self._upload(action, checkpoint_problem, reads_problem, pins)
        if action.directory:
            await asyncio.to_thread(self._staging.remove_rest, action.attempt)
        if action.outputs or action.digest or action.stores_left_files:
            self.evict()

    async def _upload(
        self, action: ev.Upload, checkpoint_problem: str, problem: str, pins: contextlib.ExitStack
    ) -> None:
        """Stores an ended attempt's outputs, result and output tail, keeps its other files, and tells the core."""
        code = "bad_inputs" if problem else ""
        outputs: Payload | None = None
        result: Payload | None = None
        unwritten: tuple[int, ...] = ()
        directory = None
        try:
            packed = None
            if action.stores_left_files and action.directory and not (checkpoint_problem or problem):
                directory = await asyncio.to_thread(self._staging.keep_rest, action.attempt, action.directory)
                if self._staging.has_left_files(action.attempt):
                    packed = await asyncio.to_thread(self._staging.pack_left_files, action.attempt)
            elif action.outputs and not (checkpoint_problem or problem):  # Such a problem fails the attempt.
                packed, unwritten = await self._pack_outputs(action)
            if not problem:
                outputs, result = await self._store(action, pins, packed)
        except ArchiveError as error:
            problem, code = f"the output files cannot be kept: {error}", "bad_outputs"
            if action.outputs == ALL_FILES:
                problem += "; name the files that you need with --output"
        except (BlobUnavailable, OSError) as error:
            problem = f"the result was lost: {error}"
            if action.directory and not action.digest:
                fetch = f"depalmactl result {action.attempt[0]}.{action.attempt[1]} --all --output DIR"
                problem = f"the output files cannot be stored, but `{fetch}` gets them from the host: {error}"
        if action.digest and result is None:
            with contextlib.suppress(OSError):
                self._result_file(action).unlink()
        tail = await self._tails.keep(action.attempt) if action.tail else None
        self._deliver(ev.FilesStored(action.attempt))
        named = action.named_files if problem or outputs is None else ()
        if action.directory and directory is None:
            directory = await asyncio.to_thread(self._staging.keep_rest, action.attempt, action.directory, named)
        self._deliver(
            ev.Uploaded(
                action.attempt,
                printable(problem),
                outputs,
                code,
                tail,
                directory,
                checkpoint_problem,
                result,
                unwritten,
            )
        )

    async def _store(
        self, action: ev.Upload, pins: contextlib.ExitStack, packed_outputs: Path | None
    ) -> tuple[Payload | None, Payload | None]:
        """Moves the packed outputs and the result into the cache, uploads them, and returns both.

        Errors: ArchiveError, BlobUnavailable, OSError.
        """
        durable = []
        outputs = await self._blobs.adopt(packed_outputs, is_own=True) if packed_outputs else None
        if outputs is not None:
            pins.enter_context(self._blobs.cache.pinned(outputs.digest))
            durable.append(outputs)
        result = await self._blobs.adopt(self._result_file(action)) if action.digest else None
        if result is not None:
            pins.enter_context(self._blobs.cache.pinned(result.digest))
            durable.append(result)
        await self._make_durable(action, durable)
        if outputs is not None:
            self._staging.note_outputs_stored(action.attempt)
        return outputs, result

    async def _make_durable(self, action: ev.Upload, blobs: list[Payload]) -> None:
        """Uploads an attempt's blobs, and waits, with a warning for the user, while the store is full.

        Each try offers all blobs again, which renews the grace period of those that were stored first.
        """
        has_warned = False
        try:
            while True:
                try:
                    for blob in blobs:
                        if not await self._small.store(blob):
                            await self._blobs.upload(blob.digest, awaits_hosts=False)
                    return
                except NoRoomYet as error:
                    if not self._may_wait_for_room(action.attempt):
                        raise
                    has_warned, text = True, f"the task has ended, and its results wait for room: {error}"
                    self._deliver(ev.WarnUser(action.attempt, ev.AWAITS_ROOM, text))
                await asyncio.sleep(_ROOM_AGAIN_S)
        finally:
            if has_warned:
                self._deliver(ev.WarnUser(action.attempt, ev.AWAITS_ROOM, ""))

    async def _pack_outputs(self, action: ev.Upload) -> tuple[Path | None, tuple[int, ...]]:
        """Packs an ended attempt's output files.

        Returns the archive, if any file matches, and the positions of the named outputs that the task did not write.
        Those are an error unless `action.may_lack_outputs`. Errors: ArchiveError, OSError.
        """
        pack = partial(self._staging.pack_outputs, action.attempt)
        try:
            return await asyncio.to_thread(pack, action.outputs), ()
        except NotWritten as error:
            if not action.may_lack_outputs:
                raise
            unwritten = tuple(position for position, name in enumerate(action.outputs) if name in error.names)
            others = tuple(name for name in action.outputs if name not in error.names)
            return await asyncio.to_thread(pack, others), unwritten

    def _result_file(self, action: ev.Upload) -> Path:
        return self._blobs.cache.directory.with_name("out") / action.digest


def _reason(error: Exception) -> str:
    """Formats why a need is unprepared."""
    return printable(str(error) or type(error).__name__)
