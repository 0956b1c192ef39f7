"""The agent's second connection to the leader: it reports which blobs are here, and carries out orders about them."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from functools import partial

import aiohttp
import msgspec

from depalma.agent.blobs import note_orders
from depalma.agent.blobs.blob_transfer import BlobTransfer, BlobUnavailable
from depalma.agent.blobs.job_packer import JobPacker
from depalma.agent.leftovers.user_files import UserFiles
from depalma.common.back_off import pauses
from depalma.common.blob_files.chunked_files import RESUMABLE_S
from depalma.common.blob_files.errors import BadBlob, UnknownBlob, Unreachable
from depalma.common.blob_files.shared_tasks import SharedTasks
from depalma.common.security.trust import Trust, verifying
from depalma.model.data.manifests import Manifest
from depalma.model.protocols import blobs as protocol
from depalma.model.protocols.blobs import Reply

log = logging.getLogger(__name__)

#: A report is sent at least this often, which also shows when the connection is dead.
_REPORT_S = 10.0
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.25, 4.0
_FETCH_FOR_S = 10.0
#: A hand-over waits this long for a leader. The leader's machine may be shutting down too.
_ELECTION_S = 5.0
#: Durable copies are read this often, so that damage is found while another copy is still sound.
_SCRUB_S = 7 * 86_400.0
_decoder = msgspec.msgpack.Decoder(protocol.Call)


class BlobLink:
    """Follows the agent's main connection from leader to leader."""

    def __init__(
        self,
        host: str,
        blobs: BlobTransfer,
        http: aiohttp.ClientSession,
        trust: Trust | None,
        user_files: UserFiles | None = None,
    ) -> None:
        self._user_files = user_files
        self._packer = JobPacker(user_files.output, blobs) if user_files else None
        self._host = host
        self._blobs = blobs
        self._cache = blobs.cache
        self._http = http
        self._trust = trust
        self._url = ""
        self._welcomed = asyncio.Event()

    def welcomed(self, leader_url: str, incarnation: str) -> None:
        """Makes `run` reconnect, after a leader has accepted the agent's main connection.

        Whatever broke the main connection may have broken the connection for blobs too, without any error.
        """
        self._url = f"{leader_url}/v1/agent/blobs?incarnation={incarnation}"
        self._welcomed.set()

    async def run(self) -> None:
        """Stays connected and looks after the cache, until it is cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._tend_cache())
                await self._welcomed.wait()
                while True:
                    self._welcomed.clear()
                    connection = group.create_task(self._stay_connected())
                    await self._welcomed.wait()
                    connection.cancel()
                    await asyncio.wait([connection])
        finally:
            if self._packer:
                self._packer.close()
            await self._blobs.close()

    async def hand_over(self) -> None:
        """Gives the masters a limited time to fetch what they lack, before the agent stops."""
        is_disposable = (self._cache.directory / protocol.DISPOSABLE_MARK).exists()
        # Only the leader knows whether a cached blob is the last copy. That is too rare to wait for an election.
        may_be_needed = self._cache.durable or (self._cache.chunked.sizes and self._blobs.is_linked.is_set())
        was_welcomed = bool(self._url)
        if is_disposable or not (was_welcomed and may_be_needed):
            return
        try:
            async with asyncio.timeout(protocol.HAND_OVER_S):
                while not await self._is_handed_over():
                    log.info("the masters are fetching the data that only hosts have")
        except TimeoutError:
            log.warning("the agent stops although the masters may still lack some of the data that it keeps")

    async def _is_handed_over(self) -> bool:
        """Asks the leader whether the masters have all they need from this host.

        Errors: TimeoutError without a leader.
        """
        await asyncio.wait_for(self._blobs.is_linked.wait(), _ELECTION_S)
        try:
            answer = await self._blobs.ask_leader("blobs/hand-over", None)
        except BadBlob as error:
            log.debug("the blobs cannot be handed over: %s", error)
            await asyncio.sleep(_ELECTION_S / 5)
            return False
        return self._blobs.is_linked.is_set() and not msgspec.json.decode(answer, type=protocol.UploadState).pending

    async def _tend_cache(self) -> None:
        """Periodically removes stale partial transfers, evicts, and checks the durable copies for damage."""
        scrub_at = time.monotonic() + _SCRUB_S
        while True:
            await asyncio.sleep(_REPORT_S)
            if self._packer:
                self._packer.forget_unwanted()
            self._cache.chunked.remove_parts(RESUMABLE_S)
            self._cache.evict()  # the owner may have filled the disk
            is_due = time.monotonic() >= scrub_at
            if is_due:
                scrub_at += _SCRUB_S
            for digest in list(self._cache.durable):
                with contextlib.suppress(Unreachable):
                    await self._cache.chunked.is_sound(digest, read_again=is_due)

    async def _stay_connected(self) -> None:
        """Keeps the WebSocket for blobs open to the leader, and reconnects with back-off, until cancelled."""
        back_off = pauses(_FIRST_PAUSE_S, _LONGEST_PAUSE_S)
        while True:
            try:
                async with asyncio.timeout(_REPORT_S):
                    socket = await self._http.ws_connect(
                        self._url, ssl=verifying(self._trust), max_msg_size=protocol.MAX_MESSAGE_BYTES
                    )
                back_off = pauses(_FIRST_PAUSE_S, _LONGEST_PAUSE_S)
                await self._serve(socket)
            except (aiohttp.ClientError, OSError, msgspec.DecodeError) as error:
                log.debug("the connection for blobs has failed: %s", error)
            await asyncio.sleep(next(back_off))

    async def _serve(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        """Reports all blobs on a new connection, and then carries out the leader's orders until it closes."""
        tasks = SharedTasks()
        try:
            await self._report(socket, everything=True)
            self._blobs.is_linked.set()
            tasks.start("reports", partial(self._report_changes, socket))
            async for message in socket:
                if message.type is aiohttp.WSMsgType.BINARY:
                    call = _decoder.decode(message.data)
                    tasks.start(call.number, partial(self._answer, socket, call))
        finally:
            self._blobs.is_linked.clear()
            await tasks.close()
            with contextlib.suppress(TimeoutError):  # A frozen leader never completes the closing handshake.
                await asyncio.wait_for(socket.close(), 0.1)

    async def _report_changes(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        """Reports changed blobs to the leader as they come, and every `_REPORT_S` anyway, to notice a dead link."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_REPORT_S):
                    await self._cache.has_news.wait()
            await self._report(socket)

    async def _report(self, socket: aiohttp.ClientWebSocketResponse, *, everything: bool = False) -> None:
        holdings = protocol.Holdings(
            self._cache.changes(everything=everything),
            self._cache.room_bytes(),
            self._cache.budget_bytes,
            list(self._cache.chunked.part_sizes),
        )
        await socket.send_bytes(msgspec.msgpack.encode(holdings))

    async def _answer(self, socket: aiohttp.ClientWebSocketResponse, call: protocol.Call) -> None:
        """Carries out one order of the leader, and sends the reply or the error under the call's number."""
        try:
            reply = await self._carry_out(call.order, socket)
        except (UnknownBlob, BadBlob) as error:
            reply = Reply(code=error.code, problem=str(error))
        except (BlobUnavailable, OSError, ValueError) as error:
            reply = Reply(code="blob_unreachable", problem=str(error))
        await self._report(socket)  # first, so that the leader knows the effect when it gets the reply
        await socket.send_bytes(msgspec.msgpack.encode(msgspec.structs.replace(reply, number=call.number)))

    async def _carry_out(self, order: protocol.Order, socket: aiohttp.ClientWebSocketResponse) -> Reply:
        """Carries out an order of the leader about this host's blobs, and returns the reply.

        Orders run concurrently. `Drop` and `Release` never await, so they take effect before any later `Keep`.
        """
        files = self._cache.chunked
        match order:
            case protocol.Listen():
                address = socket.get_extra_info("sockname")
                return Reply(peer=await self._blobs.peers.listen(self._host, address[0]) if address else None)
            case protocol.Allow():
                self._blobs.peers.allow(order.digest, order.certificate)
                self._cache.note_use(order.digest)
            case protocol.Admit():
                self._blobs.peers.tickets.admit(order)
                if not (order.is_for_writing or order.gives_way):
                    self._cache.note_read(order.digest)  # This lease outlasts the ticket.
                self._cache.note_use(order.digest)
            case protocol.AdmitProgram() if self._blobs.peers.programs:
                self._blobs.peers.programs.admit(order)
            case protocol.Written():
                return Reply(written=self._blobs.peers.tickets.written(order.ticket))
            case protocol.Read():
                self._cache.note_use(order.digest)
                if order.numbers is None:
                    return Reply(data=(await files.manifest(order.digest)).encoded)
                return Reply(data=await files.read(order.digest, order.numbers))
            case protocol.Begin():
                manifest = await asyncio.to_thread(Manifest, order.manifest)
                resumed = files.has_any_of(manifest.digest)
                return Reply(missing=await self._cache.begin(manifest, order.reusable, will_sync=True), resumed=resumed)
            case protocol.Write():
                await files.write(order.digest, order.numbers, order.data)
            case protocol.Keep():
                await self._keep(order.digest, order.size_bytes)
            case protocol.Release():
                self._cache.release(order.digest)
            case protocol.Drop():
                self._cache.drop(order.digests)
            case protocol.Spare():
                self._cache.spared = set(order.digests)
            case protocol.AskUse():
                return Reply(in_use=list(filter(self._cache.is_in_use, order.digests)))
            case protocol.NoteCommit() | protocol.ListCommits() | protocol.UploadCommit():
                return await note_orders.carry_out(order, self._blobs)
            case protocol.MeasureFiles() if self._user_files:
                return Reply(files=await self._user_files.sizes())
            case protocol.RemoveLeftFiles() if self._user_files:
                await self._user_files.remove_left_files(order.jobs)
            case protocol.PackLeftFiles() | protocol.PackDataSet() | protocol.UploadPacked() if self._packer:
                return await self._packer.reply_to(order)
        return Reply()

    async def _keep(self, digest: str, size_bytes: int) -> None:
        """Makes this host hold a durable copy of a blob, which it first completes or fetches if necessary."""
        self._cache.check_budget(digest, size_bytes)
        with self._cache.pinned(digest):
            if self._cache.chunked.has_all_chunks(digest):
                await self._cache.chunked.finish(digest)
            await self._blobs.have(digest, _FETCH_FOR_S, will_sync=True)
            await self._cache.make_durable(digest)
        self._cache.evict()
