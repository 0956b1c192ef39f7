"""Moves the chunks of a blob between the client and a machine that holds it (docs/adr/0055).

A transfer consists of legs. Each begins by asking the leader for a holder, so the user's access is checked again every
few seconds. If a holder fails, the next leg takes another one, and at last the masters relay.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from itertools import islice

import msgspec

from depalma.client.api_call import ApiCall
from depalma.client.http.pipeline import Pipeline, PipelineBroken
from depalma.client.http.transport import BYTES, Connections, Request, with_query
from depalma.client.routes.blobs import blob_path
from depalma.errors import DepalmaError, Rejected
from depalma.model.data.digests import BadBlob
from depalma.model.data.manifests import BATCH_BYTES, CHUNKED_FROM_BYTES, Bytes, Chunk, Manifest, format_numbers
from depalma.model.protocols.blobs import INTERRUPTED, LEG_S, POLL_S, Introduction

log = logging.getLogger(__name__)

#: One batch is at the sender, one on the network, and one at the receiver.
_IN_FLIGHT = 3
#: After so many holders have failed, the masters relay the rest.
_MOST_FAILED_HOLDERS = 3
_THROUGH_MASTERS = Introduction()


class _Transfer:
    """The batches that are still to be moved, and the holders that have failed."""

    def __init__(self, manifest: Manifest) -> None:
        self._manifest = manifest
        self._batches: deque[list[int]] = deque()
        self._failed: set[str] = set()

    def _path(self, batch: list[int]) -> str:
        return f"{blob_path(self._manifest.digest)}/chunks?numbers={format_numbers(batch)}"

    def _introduction(self, method: str) -> ApiCall[Introduction]:
        """Asks the leader which machine to exchange chunks with.

        A small transfer, or one for which several holders have failed, goes through the masters without asking.
        """
        is_little = len(self._batches) == 1 and self._manifest.size_of(self._batches[0]) < CHUNKED_FROM_BYTES
        if is_little or len(self._failed) >= _MOST_FAILED_HOLDERS:
            return _THROUGH_MASTERS
        query = {"avoid": ",".join(sorted(self._failed)) or None}
        answer = yield Request(method, with_query(f"{blob_path(self._manifest.digest)}/holder", query), wait_s=POLL_S)
        # Whoever goes through a proxy is not meant to reach the machines behind it.
        return _THROUGH_MASTERS if answer.is_proxied else msgspec.json.decode(answer.body, type=Introduction)

    def _is_worth_connecting(self, holder: Introduction) -> bool:
        """Returns whether to open new connections for pipelined requests to the machine that holds the blob.

        A host, which has a `certificate`, can be reached in no other way. A single batch reaches a master sooner over
        the connection that the client has already.
        """
        return bool(holder.certificate) or len(self._batches) > 1


class Download(_Transfer):
    """Passes verified chunks to `take` in order.

    With `whole`, memory for the entire blob, consecutive chunks are received at their place in it. Otherwise they are
    received into one buffer, and are valid only until `take` returns.
    """

    def __init__(
        self, manifest: Manifest, take: Callable[[Chunk, memoryview], object], whole: memoryview | None = None
    ) -> None:
        super().__init__(manifest)
        self._take = take
        self._is_in_place = whole is not None
        self._memory = memoryview(bytearray(min(BATCH_BYTES, manifest.size_bytes))) if whole is None else whole

    def fetch(self, numbers: Iterable[int]) -> ApiCall[None]:
        """Downloads the chunks with these numbers, and passes them to `take`.

        The leader is asked every LEG_S for a machine that holds the blob. A holder that fails is avoided from then on,
        and ordinary requests to the masters are the fallback. Errors: Rejected (unknown_blob), DepalmaError if the
        chunks are damaged.
        """
        self._batches.extend(self._manifest.batches(numbers))
        while self._batches:
            holder = yield from self._introduction("GET")
            end_s = time.monotonic() + LEG_S
            if self._is_worth_connecting(holder):
                try:
                    yield from self._fetch_pipelined(holder, end_s)
                    continue
                except PipelineBroken as error:
                    log.debug("blob %s cannot be read from %s", self._manifest.digest[:12], error)
                    if holder.name:
                        self._failed.add(holder.name)
                        continue
            yield from self._fetch_one()
            while self._batches and time.monotonic() < end_s:
                yield from self._fetch_one()

    def _fetch_pipelined(self, holder: Introduction, end_s: float) -> ApiCall[None]:
        """Downloads batches from a holder with several requests in flight.

        After `end_s` it only receives those that are in flight. Errors: PipelineBroken.
        """

        def receive_next(in_flight: int, pool: Connections) -> None:
            """Requests batches until `in_flight` are under way, and then receives and verifies the oldest."""
            with pipeline.step():
                for batch in islice(self._batches, len(pipeline), in_flight):
                    pipeline.send(pool, "GET", self._path(batch))
                pipeline.receive(self._next_place())
                self._manifest.verified(self._batches[0], self._next_place())

        with closing(Pipeline(holder)) as pipeline:
            in_flight = _IN_FLIGHT
            while self._batches and (in_flight or len(pipeline)):
                yield Request("GET", self._path(self._batches[0]), carry=partial(receive_next, in_flight))
                self._deliver_next()
                if time.monotonic() >= end_s:
                    in_flight = 0

    def _fetch_one(self) -> ApiCall[None]:
        """Downloads the next batch by an ordinary request, which follows the leader and is retried."""
        answer = yield Request("GET", self._path(self._batches[0]), accept=BYTES, wait_s=POLL_S)
        try:
            self._manifest.verified(self._batches[0], answer.body)
        except BadBlob as error:
            raise DepalmaError(f"blob {self._manifest.digest[:12]} came damaged: {error}") from None
        self._next_place()[:] = answer.body
        self._deliver_next()

    def _next_place(self) -> memoryview:
        """Returns the memory into which the next batch is received."""
        batch = self._batches[0]
        begin = self._manifest[batch[0]].offset if self._is_in_place else 0
        return self._memory[begin : begin + self._manifest.size_of(batch)]

    def _deliver_next(self) -> None:
        """Passes the chunks of the batch that has just been verified to `take`, and removes the batch from the
        queue."""
        rest = self._next_place()
        for number in self._batches.popleft():
            chunk = self._manifest[number]
            self._take(chunk, rest[: chunk.size_bytes])
            rest = rest[chunk.size_bytes :]


class Upload(_Transfer):
    """Sends the chunks of an upload that the leader has admitted. `on_sent` is told the size of each batch."""

    def __init__(self, manifest: Manifest, read: Callable[[Chunk], Bytes], on_sent: Callable[[int], None]) -> None:
        super().__init__(manifest)
        self._read = read
        self._on_sent = on_sent
        self._are_masters_failing = False  #: a pipeline to a master has broken, so ordinary requests come next

    def send(self, numbers: Iterable[int]) -> ApiCall[None]:
        """Sends the chunks with these numbers, and asks the leader every LEG_S which machine is to receive them.

        After a pipeline to a master has failed, the next LEG_S use ordinary requests, which are retried. Errors:
        Rejected. After `upload_interrupted`, ask the leader which chunks are still missing.
        """
        self._batches = deque(self._manifest.batches(numbers))
        while self._batches:
            holder = yield from self._introduction("POST")
            end_s = time.monotonic() + LEG_S
            if self._is_worth_connecting(holder) and not self._are_masters_failing:
                yield from self._send_pipelined(holder, end_s)
                continue
            yield from self._send_one()
            while self._batches and time.monotonic() < end_s:
                yield from self._send_one()
            self._are_masters_failing = False

    def _send_pipelined(self, holder: Introduction, end_s: float) -> ApiCall[None]:
        """Sends batches to a holder with several requests in flight, until `end_s`.

        A failure interrupts the upload, because it is not known which of the batches in flight have arrived.
        """

        def send_next(request: Request, may_stay_in_flight: int, pool: Connections) -> None:
            """Sends one batch, and reads responses until at most `may_stay_in_flight` requests are unanswered."""
            with pipeline.step():
                pipeline.send(pool, request.method, request.path, request.body)
                while len(pipeline) > may_stay_in_flight:
                    pipeline.receive()

        # An interruption can lose the batches in flight, which for a short upload would be most of it.
        is_short, is_last = len(self._batches) <= 2 * _IN_FLIGHT, False
        with closing(Pipeline(holder)) as pipeline:
            while not is_last:
                request = self._next_request()
                is_last = not self._batches or time.monotonic() >= end_s
                try:
                    yield request._replace(
                        carry=partial(send_next, request, 0 if is_last or is_short else _IN_FLIGHT - 1)
                    )
                except PipelineBroken as error:
                    if holder.name:
                        self._failed.add(holder.name)
                    self._are_masters_failing = not holder.name
                    raise Rejected(f"chunks cannot be sent to {error}", code=INTERRUPTED) from error
                self._on_sent(len(request.body))

    def _send_one(self) -> ApiCall[None]:
        request = self._next_request()
        yield request
        self._on_sent(len(request.body))

    def _next_request(self) -> Request:
        """Takes the next batch of chunks off the queue, reads their bytes, and returns the request that stores them."""
        batch = self._batches.popleft()
        data = b"".join(self._read(self._manifest[number]) for number in batch)
        return Request("PUT", self._path(batch), data, BYTES, wait_s=POLL_S)
