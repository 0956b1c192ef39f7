"""What the parts of the blob service use of the service itself, and of whoever sends a request.

Each part takes the narrowest of these interfaces that will do, and the other parts that it needs as arguments.
`BlobService` and `Caller` of api/caller.py provide them, and explain each member.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Protocol

from depalma.common.blob_files.shared_tasks import SharedTasks
from depalma.master.blobs.host_copies import HostCopies
from depalma.master.blobs.host_links import HostLinks
from depalma.master.blobs.store import BlobStore
from depalma.master.state.cluster_state import ClusterState
from depalma.model.protocols.blobs import Introduction


class Holdings(Protocol):
    """The blobs on this master and on its hosts. `hosts` and `copies` are replaced at each change of leadership."""

    state: Callable[[], ClusterState]
    store: BlobStore
    hosts: HostLinks
    copies: HostCopies
    tasks: SharedTasks
    leads: bool
    budget_bytes: int
    limit_bytes: int
    used_s: dict[str, float]

    def path(self, digest: str) -> Path: ...
    def has(self, digest: str) -> bool: ...
    def use(self, digest: str) -> bool: ...
    def drop(self, digest: str) -> None: ...


class Masters(Holdings, Protocol):
    """The holdings, and questions to the other masters."""

    def peers(self) -> Collection[str]: ...
    async def ask_peer(self, peer: str, path: str, body: bytes) -> bytes | None: ...
    async def version_of(self, peer: str) -> int | None: ...
    async def on_no_master(self, digests: set[str]) -> set[str]: ...


class Transfers(Masters, Protocol):
    """The masters, and the ways to copy a blob between machines."""

    async def fetch(self, digest: str, source: str | Introduction = "") -> Path: ...
    def start_copy(self, digest: str, peer: str, host: Introduction | None = None) -> asyncio.Task[bool]: ...
    async def ensure_on_masters(self, digest: str) -> None: ...
    async def ensure_majority(self, digest: str) -> int: ...
    async def make_durable(self, digest: str, size_bytes: int, *, may_use_masters: bool = True) -> None: ...


class Requester(Protocol):
    """The holder of a token."""

    @property
    def role(self) -> str: ...
    @property
    def kind(self) -> str: ...
    @property
    def name(self) -> str: ...
    @property
    def proven(self) -> bool: ...
    @property
    def claims_names(self) -> bool: ...
    @property
    def reads_all(self) -> bool: ...
    def is_owner(self, user: str, submitted_by: str = "") -> bool: ...
    def is_reader(self, user: str, submitted_by: str = "", readers: tuple[str, ...] = ()) -> bool: ...
    def reads_data(self, user: str, readers: tuple[str, ...]) -> bool: ...
