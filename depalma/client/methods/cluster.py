"""Methods of both clients about masters and code, and plain requests."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from depalma.client.api_call import ApiCall, api_method
from depalma.client.calls import SLICE_S, get, listed, send, typed
from depalma.client.freed_blobs import send_with_blobs
from depalma.client.http.transport import JSON, Request, segment
from depalma.client.job_fields import several
from depalma.client.login import login_name
from depalma.client.submitting import upload
from depalma.errors import Rejected
from depalma.files import whole_files
from depalma.model import CodeView, MasterView

#: One request lets a joining master catch up for so long; then it is repeated, as its leader may be dead.
WAIT_S = 5.0
#: Refusals that pass by themselves.
_NOT_YET = frozenset({"not_ready", "busy"})


class CodeVersion(Struct, frozen=True):
    """One entry of the code log, and which live hosts have it."""

    index: int
    name: str
    digest: str
    acknowledged: tuple[str, ...]
    missing: tuple[str, ...]  #: live hosts that did not acknowledge in time
    lagging: dict[str, str] = {}  #: hosts that are marked as behind it, with the reason
    failed: dict[str, int] = {}  #: hosts where the command failed, with the exit code


class ClusterMethods:
    """Masters, code, and plain requests."""

    @api_method
    def masters(self) -> ApiCall[list[MasterView]]:
        """Returns the masters, those that cannot be reached included."""
        return (yield from listed("/v1/masters", "masters", MasterView))

    @api_method
    def add_master(
        self, master_id: str, host: str, *, port: int = 7070, raft_port: int = 7071, timeout_s: float = 60.0
    ) -> ApiCall[None]:
        """Adds a master that was started with `--join`; returns when it has caught up and is a voting member.

        Repeating the call is harmless. Errors: Rejected, with the code not_ready if it took longer.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            wait_s = max(0.0, min(WAIT_S, deadline - time.monotonic()))
            body = {"id": master_id, "host": host, "port": port, "raft_port": raft_port, "wait_s": wait_s}
            try:
                yield from send("POST", "/v1/masters", body, wait_s=wait_s)
                return
            except Rejected as error:
                if error.code not in _NOT_YET or time.monotonic() >= deadline:
                    raise

    @api_method
    def remove_master(self, master_id: str) -> ApiCall[None]:
        """Removes a master; if it is the leader, it hands over the leadership first. Errors: Rejected."""
        yield from send("DELETE", f"/v1/masters/{segment(master_id)}", None, wait_s=2 * WAIT_S)

    @api_method
    def transfer(self, master_id: str) -> ApiCall[None]:
        """Makes this master the leader. Errors: Rejected, with the code transfer_failed if it could not take over."""
        yield from send("POST", f"/v1/masters/{segment(master_id)}/transfer", None, wait_s=WAIT_S)

    @api_method
    def roll_back_code(self, index: int, *, timeout_s: float = 60.0) -> ApiCall[CodeVersion]:
        """Appends an entry that restores all code as of an earlier index; waits as `add_code` does."""
        return (yield from _appended("/v1/code/rollback", {"index": index, "by": login_name()}, timeout_s))

    @api_method
    def run_on_hosts(
        self, argv: Sequence[str], *, limit_s: float = 600.0, timeout_s: float = 60.0
    ) -> ApiCall[CodeVersion]:
        """Runs a command once on every host, as an entry of the code log; returns when it ended on each.

        `limit_s`: on each host the command is killed after this time. Hosts where it failed are in `.failed`, with the
        exit code.
        """
        body = {"argv": several("argv", argv, str), "timeout_s": limit_s, "by": login_name()}
        return (yield from _appended("/v1/code/run", body, timeout_s))

    @api_method
    def code(self) -> ApiCall[list[CodeView]]:
        """Returns the code log, oldest entry first."""
        return (yield from listed("/v1/code", "entries", CodeView))

    @api_method
    def get(self, path: str, /, **params: object) -> ApiCall[Any]:
        """Returns the decoded JSON of `GET path`; `wait` is in seconds."""
        return (yield from get(path, params))

    @api_method
    def post(self, path: str, body: object = None, *, key: str = "") -> ApiCall[Any]:
        """Sends `body` as JSON; returns the decoded answer. `key`: idempotency key, made if not given."""
        return (yield from send("POST", path, body, key))


def move_master(master_id: str, host: str | None, port: int | None, raft_port: int | None) -> ApiCall[None]:
    """Changes the address of a master; what is None stays."""
    address = {"host": host, "port": port, "raft_port": raft_port}
    changed = {name: value for name, value in address.items() if value is not None}
    yield from send("PATCH", f"/v1/masters/{segment(master_id)}", changed, wait_s=2 * WAIT_S)


def packed_code(
    path: str | os.PathLike[str], name: str | None, requirements: str | os.PathLike[str] | None
) -> tuple[str, str, bytes, bytes]:
    """Returns name, kind, archive and requirements for `add_code`. Errors: ArchiveError, BadRequirements."""
    from depalma.files.archive import pack
    from depalma.model.requirements import as_sent, check

    needs = b"" if requirements is None else as_sent(whole_files.read(requirements), str(requirements))
    if requirements is not None:
        check(needs, str(requirements))
    return *pack(Path(path), name), needs


def add_code(name: str, kind: str, archive: bytes, requirements: bytes, timeout_s: float) -> ApiCall[CodeVersion]:
    """Appends to the code log and waits until every live host has the entry, at most `timeout_s`; `missing` names the
    hosts that do not have it by then."""
    from depalma.client import blobs  # loads the hash library

    def upload_all(_is_repeat: bool) -> ApiCall[Request]:
        stored = yield from blobs.upload(archive, for_masters=True)
        body = {"name": name, "kind": kind, "digest": stored.digest, "size_bytes": len(archive), "by": login_name()}
        if requirements:
            body["requirements"] = yield from upload(requirements)
        return Request("POST", "/v1/code", msgspec.json.encode(body), JSON)

    answer = yield from send_with_blobs(upload_all)
    return (yield from _acknowledged(int(answer.json()["index"]), timeout_s))


def _appended(path: str, body: dict[str, Any], timeout_s: float) -> ApiCall[CodeVersion]:
    index = int((yield from send("POST", path, body))["index"])
    return (yield from _acknowledged(index, timeout_s))


def _acknowledged(index: int, timeout_s: float) -> ApiCall[CodeVersion]:
    deadline = time.monotonic() + timeout_s
    while True:
        slice_s = max(0.0, min(SLICE_S, deadline - time.monotonic()))
        params = {"wait": f"{slice_s:.3f}s", "until": "acknowledged"}
        view = yield from typed(f"/v1/code/{index}", CodeView, params, slice_s)
        if set(view.missing) <= view.failed.keys() or time.monotonic() >= deadline:
            return CodeVersion(
                view.index, view.name, view.digest, view.acknowledged, view.missing, view.lagging, view.failed
            )
