"""The stores of other masters, which answer without HTTP."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec

from depalma.master.jobarchive.replication import Question, ReplicatedStore


class OtherMasters:
    """One store of each other master, by its id. `asked` has all questions so far."""

    def __init__(self, stores: Mapping[str, ReplicatedStore]) -> None:
        self.stores = stores
        self.asked: list[Question] = []

    def peers(self) -> Collection[str]:
        return list(self.stores)

    async def ask_peer(self, peer: str, path: str, body: bytes) -> bytes | None:
        question = msgspec.msgpack.decode(body, type=Question)
        self.asked.append(question)
        return msgspec.msgpack.encode(await self.stores[peer].answer(question))
