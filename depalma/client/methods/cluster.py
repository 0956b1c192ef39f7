"""Methods of both clients about masters and the code log, and raw requests."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import Struct

from depalma.client.api_call import ApiCall, api_method, file_method
from depalma.client.decoding import decoded, decoded_rows
from depalma.client.http.transport import JSON, Request, with_query
from depalma.client.jobs.calls import SLICE_S
from depalma.client.routes import code as code_routes
from depalma.client.routes import masters as master_routes
from depalma.client.submission.job_fields import several
from depalma.model import CodeView, MasterView


class CodeVersion(Struct, frozen=True):
    """One entry of the code log, and which live hosts have it."""

    index: int
    name: str
    digest: str
    acknowledged: tuple[str, ...]
    missing: tuple[str, ...]  #: live hosts that did not acknowledge the entry in time
    lagging: dict[str, str] = {}  #: hosts that are marked as lagging behind the entry, with the reason
    failed: dict[str, int] = {}  #: hosts where the command failed, with the exit code


class ClusterMethods:
    """Masters, code, and plain requests."""

    @api_method
    def masters(self) -> ApiCall[list[MasterView]]:
        """Returns the masters, those that cannot be reached included."""
        return decoded_rows((yield from master_routes.masters())["masters"], MasterView)

    @api_method
    def add_master(
        self, master_id: str, host: str, *, port: int = 7070, raft_port: int = 7071, timeout_s: float = 60.0
    ) -> ApiCall[None]:
        """Adds a master that was started with `--join`; returns when it has caught up and is a voting member.

        Repeating the call is harmless. Errors: Rejected, with the code not_ready if it took longer.
        """
        yield from master_routes.add(master_id, host, port=port, raft_port=raft_port, timeout_s=timeout_s)

    @api_method
    def remove_master(self, master_id: str) -> ApiCall[None]:
        """Removes a master; if it is the leader, it hands over the leadership first. Errors: Rejected."""
        yield from master_routes.remove(master_id)

    @api_method
    def transfer(self, master_id: str) -> ApiCall[None]:
        """Makes this master the leader. Errors: Rejected, with the code transfer_failed if it could not take over."""
        yield from master_routes.transfer(master_id)

    @file_method
    def add_code(
        self,
        path: str | os.PathLike[str],
        name: str | None = None,
        *,
        requirements: str | os.PathLike[str] | None = None,
        timeout_s: float = 60.0,
    ) -> ApiCall[CodeVersion]:
        """Puts a module, a directory or a wheel into the code log; returns when every live host has it.

        Hosts that have not acknowledged after `timeout_s` are named in `.missing`, with what is known of the reason in
        `.lagging`. `requirements` is a file of packages, which are locked here, and which every host installs for it.
        Errors: ArchiveError, BadRequirements.
        """
        from depalma.client.transfers import code_log  # loads the hash library

        index = yield from code_log.add(*code_log.packed(path, name, requirements))
        return (yield from acknowledged(index, timeout_s))

    @api_method
    def roll_back_code(self, index: int, *, timeout_s: float = 60.0) -> ApiCall[CodeVersion]:
        """Appends an entry that restores all code as of an earlier index; waits as `add_code` does.

        Index 0 is the start, without any code. The entries in between are withdrawn: hosts that have not applied them
        skip them, and end such a command if it runs. `.acknowledged` names the hosts that have the rollback.
        """
        appended = yield from code_routes.roll_back(index)
        return (yield from acknowledged(appended, timeout_s))

    @api_method
    def run_on_hosts(
        self, argv: Sequence[str], *, limit_s: float = 600.0, timeout_s: float = 60.0
    ) -> ApiCall[CodeVersion]:
        """Runs a command once on every host, as an entry of the code log; returns when it ended on each.

        `limit_s`: on each host the command is killed after this time. Hosts where it failed are in `.failed`, with the
        exit code.
        """
        index = yield from code_routes.run(several("argv", argv, str), limit_s)
        return (yield from acknowledged(index, timeout_s))

    @api_method
    def code(self) -> ApiCall[list[CodeView]]:
        """Returns the code log, oldest entry first."""
        return decoded_rows((yield from code_routes.entries()), CodeView)

    @api_method
    def get(self, path: str, /, **params: object) -> ApiCall[Any]:
        """Returns the decoded JSON of `GET path`; `wait` is in seconds."""
        wait_s = float(str(params.get("wait") or 0).removesuffix("s"))
        if wait_s:
            params["wait"] = f"{wait_s:g}s"
        return (yield Request("GET", with_query(path, params), wait_s=wait_s)).json()

    @api_method
    def post(self, path: str, body: object = None, *, key: str = "") -> ApiCall[Any]:
        """Sends `body` as JSON; returns the decoded answer. `key`: idempotency key, made if not given."""
        data = b"" if body is None else msgspec.json.encode(body)
        return (yield Request("POST", path, data, JSON if data else "", key=key)).json()


def acknowledged(index: int, timeout_s: float) -> ApiCall[CodeVersion]:
    """Waits until each live host has acknowledged an entry of the code log or failed at it, at most `timeout_s`.

    The wait is split into short long polls, so that a frozen master is noticed.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        slice_s = max(0.0, min(SLICE_S, deadline - time.monotonic()))
        answer = yield from code_routes.entry_when_acknowledged(index, slice_s)
        if code_routes.is_settled(answer) or time.monotonic() >= deadline:
            view = decoded(answer, CodeView)
            return CodeVersion(
                view.index, view.name, view.digest, view.acknowledged, view.missing, view.lagging, view.failed
            )
