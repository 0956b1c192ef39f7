"""Requests between the archives of the masters."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Collection, Sequence
from typing import Protocol

import msgspec
from msgspec import Struct

log = logging.getLogger(__name__)

KEEP_PATH = "/internal/archive/keep"


class KeepRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """Finished jobs to archive before they are forgotten."""

    jobs: tuple[int, ...]


class KeepAnswer(Struct, frozen=True):
    """The jobs that are on disk now."""

    kept: tuple[int, ...]


class Peers(Protocol):
    """The other masters."""

    def peers(self) -> Collection[str]:
        """Returns the ids of the other masters."""

    async def ask_peer(self, peer: str, path: str, body: bytes) -> bytes | None:
        """Returns the response to a POST; None if there is none, or an error."""


async def kept_by_peers(peers: Peers, jobs: Sequence[int]) -> Counter[int]:
    """Returns on how many other masters each of the jobs is archived."""
    body = KeepRequest(tuple(jobs))
    answers = await asyncio.gather(*(ask(peers, peer, KEEP_PATH, body, KeepAnswer) for peer in peers.peers()))
    return Counter(job for answer in answers if answer for job in set(answer.kept))


async def ask[T](peers: Peers, peer: str, path: str, body: Struct, kind: type[T]) -> T | None:
    """Returns the decoded response of a peer; None if there is none that can be read."""
    answer = await peers.ask_peer(peer, path, msgspec.msgpack.encode(body))
    try:
        return None if answer is None else msgspec.msgpack.decode(answer, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        log.warning("master %s: its response to %s cannot be decoded: %s", peer, path, error)
        return None
