"""What users see of where large data is stored. [pure]"""

from __future__ import annotations

from msgspec import Struct


class HostedBlob(Struct, frozen=True, kw_only=True):
    """Data that is too much for the masters, and is kept on hosts instead."""

    id: str  #: the beginning of its digest
    size_bytes: int | None  #: None while no connected host has it
    hosts: tuple[str, ...]  #: the connected hosts that keep it
    missing_copies: int  #: copies on hosts that are being drained do not count
    jobs: tuple[int, ...] = ()  #: the first jobs that it belongs to
    data_sets: tuple[str, ...] = ()
    problem: str = ""  #: why the last try to make a copy has failed


class HostStorage(Struct, frozen=True, kw_only=True):
    """The blobs on a connected host."""

    name: str
    kept_bytes: int  #: copies that the cluster relies on
    cached_bytes: int  #: what may be evicted
    room_bytes: int  #: how much more it could keep


class StorageView(Struct, frozen=True, kw_only=True):
    """The large data of the whole cluster."""

    copies: int  #: the setting
    master_bytes: int  #: on the leader
    master_budget_bytes: int
    blobs_on_hosts: int
    too_few_copies: tuple[HostedBlob, ...]  #: at most 100, the worst first
    hosts: tuple[HostStorage, ...]
