"""Remembers who has uploaded which blob, for the time until a job names it.

A receipt is on a majority of masters, like its blob. So a master that lacks one finds it by asking a majority.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
from collections import OrderedDict
from functools import partial
from typing import Annotated

import msgspec

from depalma.blobs.interfaces import Masters
from depalma.files.durable import replace_file
from depalma.model.attachments import MOST_DIGESTS

log = logging.getLogger(__name__)

RECEIPTS_PATH = "/internal/blob-receipts"
#: Beyond this number the oldest receipts are forgotten.
MOST_RECEIPTS = 5 * MOST_DIGESTS
_PEERS_S = 5.0


class ReceiptRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Asks another master whether it has any of these receipts, or tells it to keep them."""

    receipts: list[Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{32}\Z")]]
    keep: bool = False


def _receipt(uploader: str, digest: str) -> str:
    """Returns the hash that stands for one uploader's upload of one blob."""
    return hashlib.blake2b(f"{digest} {uploader!a}".encode(), digest_size=16).hexdigest()


class Receipts:
    """The receipts of one master. Their file is not synced: a receipt that is lost costs only another upload."""

    def __init__(self, blobs: Masters) -> None:
        self._blobs = blobs
        self._file = blobs.store.directory / "receipts"
        self._writing = asyncio.Lock()
        lines = self._file.read_text("ascii", errors="ignore").split() if self._file.exists() else []
        self._lines = len(lines)
        self._known = OrderedDict.fromkeys(lines[-MOST_RECEIPTS:])

    def has(self, uploader: str, digest: str) -> bool:
        """Returns whether this master has a record that `uploader` has uploaded the blob."""
        return _receipt(uploader, digest) in self._known

    async def find(self, uploader: str, digest: str) -> bool:
        """Returns whether `uploader` is recorded as having uploaded a blob, here or on other masters.

        Records are stored on a majority, so asking a majority suffices.
        """
        request = ReceiptRequest([_receipt(uploader, digest)])
        return await self.answer(request) or any(await self._ask_majority(request))

    async def issue(self, uploader: str, digest: str) -> None:
        """Records that `uploader` has uploaded a blob, on a majority of masters or on as many as answer."""
        request = ReceiptRequest([_receipt(uploader, digest)], keep=True)
        await asyncio.gather(self.answer(request), self._ask_majority(request))

    async def answer(self, request: ReceiptRequest) -> bool:
        """Looks up receipts on this master, after storing them if the request says `keep`.

        A receipt is a hash that records who has uploaded which blob, and so may read it. Returns whether this master
        has any of the request's receipts.
        """
        if request.keep:
            await self._keep(request.receipts)
        return not self._known.keys().isdisjoint(request.receipts)

    async def _ask_majority(self, request: ReceiptRequest) -> list[bool]:
        """Has the other masters store or look up records of uploads, and returns their answers.

        It waits only for as many as make a majority with this master, so that a frozen one delays nobody.
        """
        blobs, body = self._blobs, msgspec.msgpack.encode(request)
        peers = blobs.peers()
        pending = {
            blobs.tasks.start((peer, body), partial(blobs.ask_peer, peer, RECEIPTS_PATH, body)) for peer in peers
        }
        answers: list[bool] = []
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_PEERS_S):
                while pending and len(answers) < (len(peers) + 1) // 2:
                    done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                    answers += [msgspec.msgpack.decode(answer, type=bool) for task in done if (answer := task.result())]
        return answers

    async def _keep(self, receipts: list[str]) -> None:
        """Stores receipts (hashes that record who uploaded which blob) in memory and in the file.

        Evicts the oldest, and compacts the file when it is long.
        """
        for receipt in receipts:
            self._known[receipt] = None
            self._known.move_to_end(receipt)
        while len(self._known) > MOST_RECEIPTS:
            self._known.popitem(last=False)
        async with self._writing:
            await asyncio.to_thread(self._append, receipts)
            self._lines += len(receipts)
            if self._lines > 2 * MOST_RECEIPTS:
                self._lines = len(self._known)
                with contextlib.suppress(OSError):  # The file that was not shortened has them all too.
                    await asyncio.to_thread(replace_file, self._file, "\n".join(self._known).encode())

    def _append(self, receipts: list[str]) -> None:
        """Appends receipts (hashes that record who uploaded which blob) to the file.

        A failure is only logged, since a lost receipt costs just another upload.
        """
        try:
            with self._file.open("a") as file:
                # The line break comes first, since a crash may have cut the last line short.
                file.writelines(f"\n{receipt}" for receipt in receipts)
        except OSError as error:
            log.warning("this master will forget the latest uploads when it restarts: %s", error)
