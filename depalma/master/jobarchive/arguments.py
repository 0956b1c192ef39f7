"""Reads the arguments of tasks as short texts, for views and for the archive. Pickles are never stored or loaded."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Iterable

from depalma import items
from depalma.common.event_loop import Slices
from depalma.master.blobs.service import BlobService, UnknownBlob
from depalma.master.blobs.store import BadBlob
from depalma.master.jobarchive.results import JobResults, packed, results_of
from depalma.master.state.jobs import Job
from depalma.master.state.queries.task_results import task_results
from depalma.model.api.call_text import call_text, shortened
from depalma.model.api.users import HIDDEN
from depalma.model.submission.task_parameters import edited_argument
from depalma.model.submission.typed_commands import typed_words
from depalma.upgrades.commands import with_columns_in

log = logging.getLogger(__name__)

#: Beyond so many calls of a job, only those that have reported keep their arguments. Reading a pickle takes up to
#: some milliseconds, and a map may have millions.
SILENT_CALLS = 10_000
_READ_BYTES = 256 * 1024
_SECRET_NAME = r"(?:password|passwd|secret|(?:api|access|secret)[_-]?key|(?:\b|(?:hf|hub|api|auth|access)_)token)"
_NAMED_SECRET = re.compile(
    rf"""({_SECRET_NAME}(?:=|['"]: ?)|--[\w-]{{0,40}}{_SECRET_NAME} )"""
    r"""(?:b?'(?:\\.|[^'])*'?|b?"(?:\\.|[^"])*"?|[^\s,)}]+)""",
    re.IGNORECASE,
)
_HINT_OF_SECRET = re.compile(f"{_SECRET_NAME}|://", re.IGNORECASE)
_PASSWORD_IN_URL = re.compile(r"(://[^\s/:]*:)[^\s/@]+@")


class ArgumentReader:
    """Reads the arguments of tasks for one response or one batch of records.

    It waits at most `patience_s` in all for blobs that have to be fetched from other machines.
    """

    def __init__(self, blobs: BlobService | None, patience_s: float) -> None:
        self.unread_jobs: set[int] = set()  #: a blob with arguments of these could not be read
        self._blobs = blobs
        self._patience_s = patience_s
        self._unreadable: set[str] = set()
        self._at_hand = ""  #: the blob that was read last, for which the disk need not be asked again

    async def text(self, job: Job, index: int) -> str | None:
        """Returns the argument of a task in a job that has arguments; None if it is gone or cannot be read."""
        payload, position = job.argument_of(index)
        if payload is None:
            return None if job.removed else ""
        if payload.digest:
            data = await self._from_blob(payload.digest, position)
        else:
            try:
                data = items.read(payload.inline, position, _READ_BYTES)
            except items.BadItems, IndexError:
                return None
        if data is None:
            self.unread_jobs.add(job.id)
            return None
        return call_text(data) if job.spec.kind == "function" and data else shortened(data.decode(errors="replace"))

    async def _from_blob(self, digest: str, position: int) -> bytes | None:
        """Returns one packed argument from a blob; None if it cannot be read.

        A blob that has failed is not tried again.
        """
        if self._blobs is None or digest in self._unreadable:
            return None
        try:
            if digest != self._at_hand and not self._blobs.has(digest):
                await self._fetch(self._blobs, digest)
            self._at_hand = digest
            return await self._blobs.item(digest, position, _READ_BYTES)
        except (UnknownBlob, BadBlob, OSError, ValueError, IndexError) as error:  # OSError includes TimeoutError
            log.info("the arguments in blob %s cannot be read: %r", digest[:12], error)
            self._unreadable.add(digest)
            return None

    async def _fetch(self, blobs: BlobService, digest: str) -> None:
        """Fetches a blob within the reader's remaining patience, and deducts the time that it took."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + self._patience_s
        try:
            async with asyncio.timeout_at(deadline):
                await blobs.fetch(digest)
        finally:
            self._patience_s = deadline - clock()


async def results_to_archive(job: Job, reader: ArgumentReader) -> JobResults:
    """Returns the last values and the arguments of a finished job's tasks. Works in slices."""
    batches, slices, position = [], Slices(), 0
    headings = job.spec.columns.names if job.spec.columns else ()
    command_has_hint = any(map(_HINT_OF_SECRET.search, (*typed_words(job.spec), *headings)))
    for tasks in task_results(job):
        for task in tasks:
            if task.argument is None and (task.values or job.spec.kind == "command" or position < SILENT_CALLS):
                text = await reader.text(job, job.first + position)
                if text and (command_has_hint or _HINT_OF_SECRET.search(text)):
                    text = edited_argument(with_columns_in(job.spec, text), text, without_secrets)
                task.argument = text
                await slices.pause_if_due()
            position += 1
        batches.append(packed(tasks))
        await slices.pause_if_due()
    return results_of(job, batches)


def without_secrets(argument: str, names: Iterable[str] = ()) -> str:
    """Hides values that are named like credentials, and passwords in URLs, since the archive keeps arguments for long.

    `names` are those that the command gives to the whole text, as in `--token {}`.
    """
    if any(_NAMED_SECRET.search(f"{name}=value") for name in names):
        return HIDDEN
    return _PASSWORD_IN_URL.sub(rf"\1{HIDDEN}@", _NAMED_SECRET.sub(rf"\1'{HIDDEN}'", argument))
