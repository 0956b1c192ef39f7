"""Keeps a cluster that has begun empty from deleting what its hosts have of a former one. Run by the leader.

Masters that have lost their disks are easily started before anybody thinks of the backup. Their state names no blob, so
they would collect all data on the hosts, which the restore is going to need.
"""

from __future__ import annotations

import asyncio
import contextlib
import time

from depalma.blobs.errors import BadBlob
from depalma.blobs.host_links import HostLink, HostLinks
from depalma.model.blob_protocol import ListCommits
from depalma.model.features import Capability
from depalma.model.restores import HOLD_S, HeldData

_ANSWER_S = 5.0


class FormerData:
    """The blobs on hosts that are older than this cluster, during its first days."""

    def __init__(self) -> None:
        self._older: dict[HostLink, set[str] | None] = {}  #: None until the host has answered
        self._until = 0.0

    async def ask_hosts(self, links: HostLinks) -> None:
        """Asks the hosts that have not answered yet."""
        state = links.state()
        founded_at = min((host.added_at for host in state.hosts.values()), default=0.0)
        self._until = founded_at + HOLD_S
        connected = links.connected() if state.restore is None and time.time() < self._until else []
        able = [link for link in connected if links.understands(link, Capability.COMMIT_NOTES)]
        self._older = {link: self._older.get(link) if link.blobs else set() for link in able}
        await asyncio.gather(*(self._ask(link, founded_at) for link in able if self._older[link] is None))

    async def _ask(self, link: HostLink, founded_at: float) -> None:
        with contextlib.suppress(BadBlob):
            reply = await link.call(ListCommits(time.time() - founded_at), _ANSWER_S)
            self._older[link] = set(reply.older)

    def found(self) -> set[str]:
        """Returns the blobs that are known to be older."""
        return {digest for older in self._older.values() for digest in older or ()}

    def on_hosts(self) -> set[str]:
        """Returns the blobs that must not be collected: the older ones, and all of a host that has not answered."""
        return self.found().union(*(link.blobs for link, older in self._older.items() if older is None))

    def view(self, referenced: set[str]) -> HeldData | None:
        """Returns what is held; None if nothing is."""
        sizes = {
            digest: link.blobs[digest].size_bytes
            for link, older in self._older.items()
            for digest in older or ()
            if digest in link.blobs and digest not in referenced
        }
        if not sizes:
            return None
        return HeldData(
            until=self._until,
            blobs=len(sizes),
            size_bytes=sum(sizes.values()),
            absent_hosts=(),
            checkpoints=(),
            is_of_former_cluster=True,
        )
