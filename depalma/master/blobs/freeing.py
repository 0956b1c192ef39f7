"""Deletes superseded checkpoints and removed data at once, without the grace period of blobs/upkeep.py.

The grace period protects those who are about to read a blob or to refer to it, but with it a task that commits often
fills the store with dead checkpoints. So the leader asks instead. In a *round* it asks all machines which unreferenced
blobs are in use, commits an empty log command so that every earlier proposal is applied, scans for references again,
and has each master delete only what nobody has used there since the question. Whatever a round cannot decide is left to
the next one, or to the grace period. A shorter grace period was rejected as both too long for fast commits and too
short for slow readers; reference counts in the log would know nothing of readers (docs/adr/0056). blobs/DESIGN.md says
why a round is safe.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from collections.abc import Awaitable, Callable, Iterator
from itertools import islice

import msgspec

from depalma.common.blob_files.errors import BadBlob
from depalma.common.blob_files.read_leases import ReadLeases
from depalma.master.blobs.host_links import HostLink
from depalma.master.blobs.interfaces import Masters
from depalma.master.blobs.references import ReferencedBlobs
from depalma.model.data.attachments import MOST_DIGESTS, Digest
from depalma.model.data.digests import is_chunked
from depalma.model.protocols.blobs import AskUse

FREEING_PATH = "/internal/freed-blobs"
#: A machine that needs longer to answer is left out of the round.
_ANSWER_S = 2.0
#: A commit or a removal waits at most this long for its round.
_WAIT_S = 3.0
#: At most this share of the leader's time is spent on scanning for references.
_SHARE = 0.1


class FreeingRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The leader asks a master which blobs are in use, and then, under the same `round`, has it delete the others."""

    round: str
    digests: list[Digest]
    delete: bool = False


class Freeing:
    """The rounds of the leader, and every master's part in them."""

    def __init__(self, blobs: Masters, referenced: ReferencedBlobs) -> None:
        self._blobs = blobs
        self._referenced = referenced
        self._reads = ReadLeases()
        self._relied_on: dict[asyncio.Task[object], set[str]] = {}  #: by the request that may propose a reference
        self._pauses = 0  #: how many `paused` blocks are open; nothing is freed meanwhile
        self._round, self._asked_s = "", 0.0  #: the last round in which this master was asked, and when that was
        self._is_due = asyncio.Event()  #: a round was asked for
        self._next_round_over = asyncio.Event()
        self._scan_s = 0.0  #: processor time of the last round's scans

    # ------------------------------------------------------------ what is in use

    def note_read(self, digest: str) -> None:
        """Protects a blob that a client is reading, or is about to name, until its next request."""
        self._reads.renew(digest)

    def note_reliance(self, digest: str) -> None:
        """Protects a blob until the current asyncio task ends, since that may propose a log command which names it."""
        task = asyncio.current_task()
        assert task is not None
        if task not in self._relied_on:
            self._relied_on[task] = set()
            task.add_done_callback(self._relied_on.pop)
        self._relied_on[task].add(digest)
        self._blobs.use(digest)

    @contextlib.contextmanager
    def paused(self, then_hold_s: float = 0.0) -> Iterator[None]:
        """Frees nothing while a backup is made. The blobs that exist at its end stay for `then_hold_s` longer."""
        self._pauses += 1
        try:
            yield
        finally:
            self._pauses -= 1
            for digest in {*self._blobs.store.chunked.sizes, *self._blobs.hosts.digests()}:
                self._reads.renew(digest, then_hold_s)

    def answer(self, request: FreeingRequest) -> list[str]:
        """Carries out the leader's question, or its order to delete. Returns the blobs that are in use here.

        An order deletes only if it belongs to the round in which this master was last asked, so a late one does no
        harm.
        """
        if not request.delete:
            self._round, self._asked_s = request.round, time.monotonic()
        elif request.round != self._round:
            return request.digests
        unused = list(filter(self._is_unused, request.digests))
        for digest in unused if request.delete else ():
            with contextlib.suppress(OSError):  # The disk may have become read-only.
                self._blobs.drop(digest)
        return sorted(set(request.digests).difference(unused))

    def _is_unused(self, digest: str) -> bool:
        """Returns whether no backup, reader or request here needs a blob, or has used it in this round."""
        was_used_in_round = self._blobs.used_s.get(digest, 0.0) > self._asked_s
        is_relied_on = any(digest in digests for digests in self._relied_on.values())
        return not (self._pauses or was_used_in_round or is_relied_on or digest in self._reads)

    # ------------------------------------------------------------ rounds

    def free_soon(self) -> None:
        """Asks for a round of freeing, without waiting for it."""
        self._is_due.set()

    async def free_now(self) -> None:
        """Asks for a round of freeing, and waits a few seconds at most for its end."""
        self.free_soon()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_WAIT_S):
                await self._next_round_over.wait()

    async def note_checkpoint(self, digest: str) -> None:
        """Marks a committed checkpoint to be deleted without a grace period once it is superseded.

        It then waits a moment for a round of freeing, which deletes the version that this one has superseded.
        """
        if is_chunked(digest):
            self._referenced.short_lived.add(digest)
            await self.free_now()

    async def run(self, flush_log: Callable[[], Awaitable[bool]]) -> None:
        """Runs a round of freeing (deleting without a grace period) whenever one is asked for, until cancelled.

        The pause after a round limits the share of time that goes into scanning for references.
        """
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            round_over, self._next_round_over = self._next_round_over, asyncio.Event()
            self._reads.forget_expired()
            await self.round(flush_log)
            round_over.set()
            await asyncio.sleep(self._scan_s / _SHARE)

    async def round(self, flush_log: Callable[[], Awaitable[bool]]) -> None:
        """Deletes from all machines the short-lived blobs that nothing refers to and nobody uses.

        `flush_log` returns when all log commands proposed so far are applied, and tells whether this master still
        leads.
        """
        blobs, copies, self._scan_s = self._blobs, self._blobs.copies, 0.0
        if not blobs.leads:
            return
        question = FreeingRequest(secrets.token_hex(8), list(islice(await self._released(), MOST_DIGESTS)))
        unused = set(question.digests).difference(self.answer(question))
        if not unused:
            return
        unused.difference_update(*await asyncio.gather(self._ask_masters(question), self._ask_hosts(question.digests)))
        if not unused or not await flush_log():
            return
        # A reference that was proposed before the question is applied by now, so this second scan finds it.
        unused &= await self._released()
        if copies is not blobs.copies:
            return  # Another master has led meanwhile.
        unused.difference_update(self.answer(FreeingRequest(question.round, sorted(unused), delete=True)))
        order = FreeingRequest(question.round, sorted(unused), delete=True)
        remaining, _ = await asyncio.gather(self._ask_masters(order), copies.drop(unused, self._is_unused))
        gone = (digest for digest in unused - remaining if self._is_unused(digest) and not blobs.hosts.holders(digest))
        self._referenced.short_lived.difference_update(gone)

    async def _released(self) -> set[str]:
        """Returns the short-lived blobs that nothing refers to. The scan's time sets the pause between rounds."""
        began_s = time.thread_time()
        released = await self._referenced.released()
        self._scan_s += time.thread_time() - began_s
        return released

    async def _ask_masters(self, request: FreeingRequest) -> set[str]:
        """Sends the other masters a question or an order, and returns the blobs that they use.

        A master that does not answer is taken to use none, since it serves no reader either.
        """
        in_use: set[str] = set()

        async def ask(peer: str) -> None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_ANSWER_S):
                    if answer := await self._blobs.ask_peer(peer, FREEING_PATH, msgspec.msgpack.encode(request)):
                        in_use.update(msgspec.msgpack.decode(answer, type=list[str]))

        await asyncio.gather(*map(ask, self._blobs.peers()))
        return in_use

    async def _ask_hosts(self, digests: list[str]) -> set[str]:
        """Returns the blobs that hosts use. A host that cannot say is taken to use all that it may have."""
        hosts = self._blobs.hosts

        async def ask(link: HostLink) -> list[str]:
            with contextlib.suppress(BadBlob):
                return (await link.call(AskUse(digests), _ANSWER_S)).in_use
            return [each for each in digests if each in link.blobs or hosts.locations.is_allowed(link.host, each)]

        on_silent_hosts = set(filter(hosts.awaited, digests)) if hosts.awaited() else set()
        return on_silent_hosts.union(*await asyncio.gather(*map(ask, hosts.connected())))
