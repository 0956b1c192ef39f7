"""Refuses uploads and submissions that go beyond a quota of storage.

Nothing here applies to agents, so no checkpoint or result of a running job is lost to a quota.
"""

from __future__ import annotations

import time
from collections.abc import Collection
from typing import TYPE_CHECKING, NamedTuple

from depalma.blobs.errors import OverQuota
from depalma.model.amounts import size_text
from depalma.model.storage import STORAGE
from depalma.state.queue.quotas import Holder

if TYPE_CHECKING:
    from depalma.api.caller import Caller
    from depalma.blobs.service import BlobService

#: An admitted upload counts for this long even if no machine shows a sign of it yet.
_BEGINS_WITHIN_S = 60.0
_DEFAULT_RULE = "while others have data, a user may take half of the masters' budget and half of the hosts'"


class _Admitted(NamedTuple):
    """An upload that no job or data set has named yet."""

    user: str
    size_bytes: int
    on_masters: bool
    at_s: float


class _Halves(NamedTuple):
    """The default quota."""

    master_bytes: int
    host_bytes: int


class Admission:
    """Judges by the ledger, which may be a few seconds old. It is refreshed before anything is refused."""

    def __init__(self, blobs: BlobService) -> None:
        self._blobs = blobs
        self._ledger = blobs.ledger
        self._admitted: dict[str, _Admitted] = {}  #: by digest

    def quota_bytes(self, holder: Holder, *, has_token: bool) -> int | None:
        """Returns how much a user, a tag or a group may store now; None if there is no limit."""
        halves = self._halves(holder) if has_token else None
        return self._set_quota(holder) if halves is None else sum(halves)

    def _set_quota(self, holder: Holder) -> int | None:
        most = self._blobs.state().quotas.of(holder).get(STORAGE)
        return None if most is None else int(most)

    def _halves(self, holder: Holder) -> _Halves | None:
        """Returns the default quota of a user with a personal token, if it applies."""
        if holder[0] != "user" or self._set_quota(holder) is not None:
            return None
        accounts = self._ledger.accounts.items()
        if not any(account.stored_bytes for other, account in accounts if other[0] == "user" and other != holder):
            return None
        on_hosts_bytes = self._blobs.copies.capacity_bytes()
        return None if on_hosts_bytes is None else _Halves(self._blobs.budget_bytes // 2, on_hosts_bytes // 2)

    # ------------------------------------------------------------ submissions

    async def admit_submission(self, holders: Collection[Holder], *, has_token: bool) -> None:
        """Errors: OverQuota if one of these users, tags or groups stores more than it may."""

        def is_over(holder: Holder) -> bool:
            stored_bytes = self._ledger.of(holder).stored_bytes
            if stored_bytes <= self._blobs.budget_bytes // 2 and self._set_quota(holder) is None:
                return False  # This spares most submissions a look at every host.
            quota_bytes = self.quota_bytes(holder, has_token=has_token)
            return quota_bytes is not None and stored_bytes > quota_bytes

        if any(map(is_over, holders)):
            await self._ledger.refresh()
            for holder in filter(is_over, holders):
                raise self._refusal(holder, "no more work can be submitted")

    # ------------------------------------------------------------ uploads

    async def admit_upload(self, caller: Caller, digest: str, size_bytes: int) -> bool:
        """Counts an upload towards the caller's quota. Returns whether the masters may take it, or only hosts.

        Errors: OverQuota.
        """
        if caller.kind == "machine":
            return True
        # These bytes may just have been removed. Now they need the grace period again, to wait for their job.
        self._blobs.referenced.short_lived.discard(digest)
        if caller.claims_names:
            return True
        await self._ledger.refresh_if_cheap()
        try:
            return self._admit(caller, digest, size_bytes)
        except OverQuota:
            await self._ledger.refresh()
            return self._admit(caller, digest, size_bytes)

    def _admit(self, caller: Caller, digest: str, size_bytes: int) -> bool:
        blobs, holder = self._blobs, ("user", caller.name)
        account = self._ledger.of(holder)
        if digest in account.digests:
            return True
        self._admitted = {other: each for other, each in self._admitted.items() if self._takes_room(other, each)}
        own = [each for other, each in self._admitted.items() if each.user == caller.name and other != digest]
        master_bytes = account.master_bytes + sum(each.size_bytes for each in own if each.on_masters)
        host_bytes = account.host_bytes + sum(each.size_bytes for each in own if not each.on_masters)
        quota_bytes = self.quota_bytes(holder, has_token=caller.proven)
        fits = quota_bytes is None or master_bytes + host_bytes + size_bytes <= quota_bytes
        on_masters = True
        if caller.proven and (halves := self._halves(holder)):
            files = blobs.store.chunked
            room_bytes = min(blobs.limit_bytes, blobs.budget_bytes - sum(files.sizes.values()))
            has_room = size_bytes <= room_bytes or files.has_any_of(digest)
            is_within_half = master_bytes + size_bytes <= halves.master_bytes
            on_masters = is_within_half and (has_room or not halves.host_bytes)
            fits = fits and (on_masters or host_bytes + size_bytes <= halves.host_bytes)
        if not fits:
            unnamed_bytes = sum(each.size_bytes for each in own)
            beside = f" beside {size_text(unnamed_bytes)} that no job or data set names yet" if own else ""
            raise self._refusal(holder, f"{size_text(size_bytes)} cannot be uploaded{beside}")
        self._admitted[digest] = _Admitted(caller.name, size_bytes, on_masters, time.monotonic())
        return on_masters

    def _takes_room(self, digest: str, upload: _Admitted) -> bool:
        blobs = self._blobs
        is_stored = blobs.has(digest) or bool(blobs.copies.durable_holders(digest))
        return is_stored or blobs.store.chunked.is_arriving(digest) or time.monotonic() - upload.at_s < _BEGINS_WITHIN_S

    def forget_upload(self, digest: str) -> None:
        """Stops counting an upload by itself, because it could not begin, or because a job or a data set names it."""
        self._admitted.pop(digest, None)

    def _refusal(self, holder: Holder, what: str) -> OverQuota:
        account = self._ledger.of(holder)
        if halves := self._halves(holder):
            rule = f"{_DEFAULT_RULE} ({size_text(halves.master_bytes)} and {size_text(halves.host_bytes)})"
        else:
            rule = f"the quota is {size_text(self._set_quota(holder) or 0)}"
        lines = [f"{what}: {' '.join(holder)} stores {size_text(account.stored_bytes)}, and {rule}"]
        lines += [f"  {item.described()}" for item in self._ledger.largest(account, {})]
        lines.append(f"an administrator can allow more: depalmactl order quota {' '.join(holder)} storage=SIZE")
        return OverQuota("\n".join(lines))
