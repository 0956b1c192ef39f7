"""Fetches what attempts need before they start, and uploads their results, output files and output."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable
from pathlib import Path

from depalma.agent.code.log_replay import CodeLogReplay
from depalma.agent.core import events as ev
from depalma.agent.files.blob_transfer import BlobLost, BlobTransfer, BlobUnavailable
from depalma.agent.files.fetch_faults import fault_of
from depalma.agent.files.output_tails import OutputTails
from depalma.agent.files.staging import StagingDirectory
from depalma.agent.host.host_facts import printable
from depalma.archive import ArchiveError
from depalma.errors import DepalmaError
from depalma.files.names import left_out_text
from depalma.model import Payload
from depalma.model.digests import is_digest
from depalma.model.old_wording import BLOB_IS_LOST

log = logging.getLogger(__name__)

_FETCH_FOR_S = 30.0
_LOST_AGAIN_S = 2.0
_LOST_REMEMBERED = 10_000


class TaskData:
    """Carries out the actions Prepare and Upload, and answers them with events."""

    def __init__(
        self,
        blobs: BlobTransfer,
        code: CodeLogReplay,
        staging: StagingDirectory,
        tails: OutputTails,
        max_blob_bytes: int,
        deliver: Callable[[ev.AnyEvent], None],
    ) -> None:
        self._blobs = blobs
        self._code = code
        self._staging = staging
        self._tails = tails
        self._max_blob_bytes = max_blob_bytes
        self._lost: deque[str] = deque(maxlen=_LOST_REMEMBERED)
        self._deliver = deliver

    async def prepare(self, need: str) -> None:
        """Fetches a blob or builds a code tree."""
        digest = ""
        try:
            if need.startswith("tree:"):
                digest = await self._code.have(int(need[5:]), _FETCH_FOR_S)
            else:
                await self._blobs.have(need, _FETCH_FOR_S)
        except (DepalmaError, TimeoutError, OSError, ValueError) as error:
            await self._give_back(need, error)
            return
        self._deliver(ev.Prepared(need, digest))
        self.evict()

    async def _give_back(self, need: str, error: Exception) -> None:
        """Gives back the attempts that need something which cannot be had. The leader decides what becomes of them."""
        log.warning("%s cannot be had: %s", need[:20], error)
        text = printable(f"{need[:20]}: {str(error) or type(error).__name__}")
        if isinstance(error, BlobLost) and is_digest(need):
            text = BLOB_IS_LOST + need
            if need in self._lost:
                await asyncio.sleep(_LOST_AGAIN_S)  # A leader of 0.4 would send the attempts round in a tight loop.
            else:
                self._lost.append(need)
        self._deliver(ev.Unprepared(need, text, fault=fault_of(error, need if is_digest(need) else "")))

    def evict(self, is_short: Callable[[], bool] = bool) -> None:
        """Removes blobs that no attempt needs: beyond the limit of the cache, and while the disk `is_short`."""
        self._blobs.cache.evict(is_short)

    async def upload(self, action: ev.Upload, checkpoint_problem: str = "") -> None:
        """Uploads a result and output files, however long it takes, and the end of the output if that is possible."""
        problem, code = "", ""
        outputs: Payload | None = None
        result: Payload | None = None
        try:
            if action.outputs and not checkpoint_problem:  # That problem fails the attempt, so its files stay here.
                outputs = await self._store_outputs(action)
            if action.digest:  # last, since a blob that no report names is not kept for long
                result = await self._store_result(action)
            if outputs is not None:
                self._staging.note_outputs_stored(action.attempt)
        except ArchiveError as error:
            problem, code = f"the output files cannot be kept: {error}", "bad_outputs"
        except (BlobUnavailable, OSError) as error:
            problem = f"the result was lost: {error}"
        if action.digest and result is None:
            with contextlib.suppress(OSError):
                self._result_file(action).unlink()
        tail = await self._tails.keep(action.attempt) if action.tail else None
        self._deliver(ev.FilesStored(action.attempt))
        named = action.named_files if problem or outputs is None else ()
        directory = action.directory and await asyncio.to_thread(
            self._staging.keep_rest, action.attempt, action.directory, named
        )
        self._deliver(
            ev.Uploaded(action.attempt, printable(problem), outputs, code, tail, directory, checkpoint_problem, result)
        )

    async def _store_outputs(self, action: ev.Upload) -> Payload | None:
        """Returns None if no file matches. Errors: ArchiveError, BlobUnavailable, OSError."""
        any_size = self._blobs.cluster_takes_chunks
        packed, left_out = await asyncio.to_thread(
            self._staging.pack_outputs, action.attempt, action.outputs, any_size=any_size
        )
        if left_out:
            self._deliver(ev.WarnUser(action.attempt, "output files", left_out_text("the outputs", left_out)))
        return await self._blobs.add(packed) if packed else None

    def _result_file(self, action: ev.Upload) -> Path:
        return self._blobs.cache.directory.with_name("out") / action.digest

    async def _store_result(self, action: ev.Upload) -> Payload:
        """Errors: BlobUnavailable, OSError."""
        if action.size_bytes > self._max_blob_bytes and not self._blobs.cluster_takes_chunks:
            raise BlobUnavailable(
                f"the result has {action.size_bytes} bytes pickled; allowed: {self._max_blob_bytes} (the setting "
                "max_blob_bytes), until all masters and agents run Depalma 0.4"
            )
        return await self._blobs.add(self._result_file(action), action.durable)
