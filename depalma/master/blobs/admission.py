"""Refuses uploads and submissions that go beyond a quota of storage.

Nothing here applies to agents, so no checkpoint or result of a running job is lost to a quota.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Collection
from functools import partial
from math import inf
from typing import NamedTuple
from weakref import WeakKeyDictionary

from depalma.common.blob_files.errors import OverQuota
from depalma.master.blobs.interfaces import Holdings, Requester
from depalma.master.blobs.ledger import Account, Ledger
from depalma.master.blobs.references import ReferencedBlobs
from depalma.master.state.queue.quotas import Holder
from depalma.model.data.manifests import CHUNKED_FROM_BYTES, is_chunked
from depalma.model.data.storage import STORAGE
from depalma.model.text.amounts import counted, size_text

#: An admitted upload counts for this long even if no machine shows a sign of it yet.
_BEGINS_WITHIN_S = 60.0
_DEFAULT_RULE = "while others have data, a user may take half of the masters' budget and half of the hosts'"


class _Admitted(NamedTuple):
    """An upload that no job or data set has named yet."""

    size_bytes: int
    on_masters: bool
    at_s: float


class _UserUploads:
    """The admitted uploads of one user. The sums are kept up to date, because one map may upload thousands of blobs."""

    def __init__(self) -> None:
        self.by_digest: dict[str, _Admitted] = {}
        self._master_bytes = self._host_bytes = 0

    def add(self, digest: str, upload: _Admitted) -> None:
        self.remove(digest)
        self.by_digest[digest] = upload
        if upload.on_masters:
            self._master_bytes += upload.size_bytes
        else:
            self._host_bytes += upload.size_bytes

    def remove(self, digest: str) -> _Admitted | None:
        """Stops counting an upload, and returns it; None if it was not counted."""
        self._master_bytes, self._host_bytes = self.bytes_beside(digest)
        return self.by_digest.pop(digest, None)

    def bytes_beside(self, digest: str) -> tuple[int, int]:
        """Returns the bytes of all other uploads: those on masters, and those on hosts."""
        upload = self.by_digest.get(digest)
        if upload is None:
            return self._master_bytes, self._host_bytes
        if upload.on_masters:
            return self._master_bytes - upload.size_bytes, self._host_bytes
        return self._master_bytes, self._host_bytes - upload.size_bytes


def is_charged(caller: Requester) -> bool:
    """Returns whether the caller's uploads belong to a user. Those of agents and of the shared token do not."""
    return caller.kind != "machine" and not caller.claims_names


class _Halves(NamedTuple):
    """The default quota of a user: half of the masters' budget, and half of what the hosts can hold."""

    master_bytes: int
    host_bytes: int


class Admission:
    """Checks quotas against the ledger. That may be seconds old, so it is refreshed before a refusal."""

    def __init__(self, blobs: Holdings, referenced: ReferencedBlobs, ledger: Ledger, grace_s: float) -> None:
        self._blobs = blobs
        self._grace_s = grace_s
        self._referenced = referenced
        self._ledger = ledger
        self._admitted: defaultdict[str, _UserUploads] = defaultdict(_UserUploads)  #: by user
        self._named: WeakKeyDictionary[object, set[str]] = WeakKeyDictionary()  #: digests, by the task of a request

    def quota_bytes(self, holder: Holder, *, has_token: bool) -> int | None:
        """Returns how much a user, a tag or a group may store now; None if there is no limit."""
        halves = self._halves(holder) if has_token else None
        return self._set_quota(holder) if halves is None else sum(halves)

    def share_of_masters_left(self, user: str) -> float:
        """Returns how many more bytes of a user's uploads the masters take under the default quota."""
        halves = self._halves(("user", user)) if user in self._blobs.state().users.by_name else None
        return inf if halves is None else halves.master_bytes - self._ledger.of(("user", user)).master_bytes

    def _set_quota(self, holder: Holder) -> int | None:
        """Returns the storage quota that an administrator has set for a user, a tag or a group, if any."""
        most = self._blobs.state().quotas.of(holder).get(STORAGE)
        return None if most is None else int(most)

    def _halves(self, holder: Holder) -> _Halves | None:
        """Returns the default quota of a user with a personal token.

        Returns None if it does not apply: a quota is set, no other user stores anything, or the hosts' capacity is not
        known yet.
        """
        if holder[0] != "user" or self._set_quota(holder) is not None:
            return None
        ledger = self._ledger
        others = (name for kind, name in ledger.accounts if kind == "user" and name != holder[1])
        if not any(ledger.of(("user", name)).stored_bytes or ledger.old_of(name).stored_bytes for name in others):
            return None
        on_hosts_bytes = self._blobs.copies.capacity_bytes()
        return None if on_hosts_bytes is None else _Halves(self._blobs.budget_bytes // 2, on_hosts_bytes // 2)

    def over_quota(self) -> list[Holder]:
        """Returns the users, tags and groups that store more than they may, as of the ledger's last refresh."""
        users = self._blobs.state().users.by_name
        return [holder for holder in self._ledger.accounts if self._is_over(holder, has_token=holder[1] in users)]

    def _is_over(self, holder: Holder, *, has_token: bool) -> bool:
        stored_bytes = self._ledger.of(holder).stored_bytes
        if stored_bytes <= self._blobs.budget_bytes // 2 and self._set_quota(holder) is None:
            return False  # This spares most submissions a look at every host.
        quota_bytes = self.quota_bytes(holder, has_token=has_token)
        return quota_bytes is not None and stored_bytes > quota_bytes

    # ------------------------------------------------------------ submissions

    async def admit_submission(self, holders: Collection[Holder], *, has_token: bool) -> None:
        """Refuses a submission if one of these users, tags or groups exceeds its storage quota.

        The ledger may be out of date, so it is refreshed before a refusal. Errors: OverQuota.
        """
        is_over = partial(self._is_over, has_token=has_token)
        if any(map(is_over, holders)):
            await self._ledger.refresh()
            for holder in filter(is_over, holders):
                raise self._refusal(holder, "no more work can be submitted")

    # ------------------------------------------------------------ uploads

    async def admit_upload(self, caller: Requester, digest: str, size_bytes: int) -> bool:
        """Counts an upload towards the caller's quota. Returns whether the masters may take it, or only hosts.

        Errors: OverQuota.
        """
        if caller.kind == "machine":
            return True
        # The same blob may just have been removed. Uploaded again, it needs the grace period to wait for its job.
        self._referenced.short_lived.discard(digest)
        is_small = not is_chunked(digest) and size_bytes < CHUNKED_FROM_BYTES
        # A running job must be able to submit further jobs, whose code and arguments are small blobs.
        if not is_charged(caller) or (is_small and caller.kind == "task"):
            return True
        earlier = self._admitted[caller.name].by_digest.get(digest)
        if earlier is not None:
            size_bytes = max(size_bytes, earlier.size_bytes)  # A repeat that breaks off frees nothing.
        elif not (is_small and self._blobs.leads):  # The leader also refreshes its ledger every few seconds.
            await self._ledger.refresh_if_cheap()
        try:
            return self._admit(caller, digest, size_bytes)
        except OverQuota:
            await self._ledger.refresh()
            self.expire()
            return self._admit(caller, digest, size_bytes)

    async def renew_upload(self, caller: Requester, digest: str, size_bytes: int) -> None:
        """Keeps an upload counted, or admits it again if it has expired during a pause. Errors: OverQuota."""
        uploads = self._admitted[caller.name]
        if upload := uploads.by_digest.get(digest):
            uploads.add(digest, upload._replace(at_s=time.monotonic()))
        else:
            await self.admit_upload(caller, digest, size_bytes)

    def _admit(self, caller: Requester, digest: str, size_bytes: int) -> bool:
        """Counts an upload if it fits the caller's quota, beside the ledger and the uploads that nothing names yet.

        Returns whether the masters may take the blob, or only hosts. Errors: OverQuota.
        """
        blobs, holder = self._blobs, ("user", caller.name)
        account, uploads = self._ledger.of(holder), self._admitted[caller.name]
        if digest in account.digests:
            return True
        unnamed_master_bytes, unnamed_host_bytes = uploads.bytes_beside(digest)
        master_bytes = account.master_bytes + unnamed_master_bytes
        host_bytes = account.host_bytes + unnamed_host_bytes
        quota_bytes = self.quota_bytes(holder, has_token=caller.proven)
        fits = quota_bytes is None or master_bytes + host_bytes + size_bytes <= quota_bytes
        on_masters = True
        if caller.proven and size_bytes >= CHUNKED_FROM_BYTES and (halves := self._halves(holder)):
            if is_chunked(digest):
                is_within_half = master_bytes + size_bytes <= halves.master_bytes
                files = blobs.store.chunked
                room_bytes = min(blobs.limit_bytes, blobs.budget_bytes - sum(files.sizes.values()))
                has_room = size_bytes <= room_bytes or files.has_any_of(digest)
                on_masters = is_within_half and (
                    has_room or not halves.host_bytes or self._are_hosts_full(digest, size_bytes)
                )
                fits = fits and (on_masters or host_bytes + size_bytes <= halves.host_bytes)
            else:
                # Hosts take no plain blobs, and depalmactl sends stdin and the arguments of a map as such. A user
                # whose half of the masters is full must still be able to submit, so only unnamed uploads count here.
                fits = fits and unnamed_master_bytes + size_bytes <= halves.master_bytes
        if not fits:
            unnamed_bytes = unnamed_master_bytes + unnamed_host_bytes
            beside = f" beside {size_text(unnamed_bytes)} that no job or data set names yet" if unnamed_bytes else ""
            raise self._refusal(holder, f"{size_text(size_bytes)} cannot be uploaded{beside}", unnamed_bytes)
        uploads.add(digest, _Admitted(size_bytes, on_masters, time.monotonic()))
        return on_masters

    def _are_hosts_full(self, digest: str, size_bytes: int) -> bool:
        """Returns whether too few hosts have room for a blob, and no more are expected to connect.

        The masters must then stay a choice even if they are full too, since deleting old jobs may make room there.
        """
        copies = self._blobs.copies
        return len(copies.candidates(digest, size_bytes)) < copies.wanted and not self._blobs.hosts.awaited()

    def expire(self) -> None:
        """Stops counting the uploads that were given up or deleted, and those that the ledger counts by now."""
        for user, uploads in self._admitted.items():
            in_ledger = self._ledger.of(("user", user)).digests
            for digest, upload in list(uploads.by_digest.items()):
                is_recent = time.monotonic() - upload.at_s < _BEGINS_WITHIN_S
                if digest in in_ledger or not (is_recent or self._takes_room(digest)):
                    uploads.remove(digest)

    def _takes_room(self, digest: str) -> bool:
        """Returns whether a blob uses storage: it is on this master, arriving here, or durable on a host."""
        blobs = self._blobs
        is_stored = blobs.has(digest) or bool(blobs.copies.durable_holders(digest))
        return is_stored or blobs.store.chunked.is_arriving(digest)

    def abandon_upload(self, caller: Requester, digest: str) -> None:
        """Stops counting an upload that has failed, unless its bytes are stored all the same."""
        if not self._takes_room(digest):
            self._admitted[caller.name].remove(digest)

    def note_named(self, digest: str) -> None:
        """Notes that the current request names a blob. The upload still counts, since the request may be refused."""
        self._named.setdefault(asyncio.current_task(), set()).add(digest)

    def note_committed(self) -> None:
        """Charges the uploads that the current request has named to their users' accounts in the ledger.

        Call it once the request is committed. They then stop counting as uploads that no job or data set names.
        """
        for digest in self._named.pop(asyncio.current_task(), ()):
            for user, uploads in self._admitted.items():
                if upload := uploads.remove(digest):
                    account = self._ledger.accounts.setdefault(("user", user), Account())
                    if digest not in account.digests:
                        account.add(digest, upload.size_bytes, on_hosts=not upload.on_masters)

    def _refusal(self, holder: Holder, what: str, unnamed_bytes: int = 0) -> OverQuota:
        """Returns the error for an exceeded quota, which lists the largest things stored and how to get more room."""
        account = self._ledger.of(holder)
        if halves := self._halves(holder):
            rule = f"{_DEFAULT_RULE} ({size_text(halves.master_bytes)} and {size_text(halves.host_bytes)})"
        else:
            rule = f"the quota is {size_text(self._set_quota(holder) or 0)}"
        lines = [f"{what}: {' '.join(holder)} stores {size_text(account.stored_bytes)}, and {rule}"]
        lines += [f"  {item.described()}" for item in self._ledger.largest(account, {})]
        if unnamed_bytes:
            lines.append(
                f"the {size_text(unnamed_bytes)} are recent uploads, such as those of a refused job; "
                f"they stop counting about {counted(round(self._grace_s / 60), 'minute')} after their last use "
                "(the setting blob_grace_s)"
            )
        lines.append(f"an administrator can allow more: depalmactl order quota {' '.join(holder)} storage=SIZE")
        return OverQuota("\n".join(lines))
