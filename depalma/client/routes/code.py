"""The routes of the code log. `client/transfers/code_log.py` uploads an archive and calls `add`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from depalma.client.connecting.login import login_name
from depalma.client.routes.blobs import MakeBody, post_with_blobs
from depalma.client.routes.plain import get, send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import (
        CodeAddedJson,
        CodeDiffJson,
        CodeListJson,
        CodeStatusJson,
        CodeViewJson,
        HostAcknowledgementJson,
        HostAcknowledgementsJson,
        RetriedJson,
    )

_PATH = "/v1/code"


def add(make_body: MakeBody) -> ApiCall[int]:
    """Appends an archive to the code log, the numbered list of changes that hosts apply. Returns the entry's index."""
    added: CodeAddedJson = (yield from post_with_blobs(_PATH, make_body)).json()
    return added["index"]


def roll_back(index: int) -> ApiCall[int]:
    """Appends an entry that restores all code as of an earlier index, and returns the new entry's index."""
    added: CodeAddedJson = yield from send("POST", f"{_PATH}/rollback", {"index": index, "by": login_name()})
    return added["index"]


def run(argv: Sequence[str], timeout_s: float) -> ApiCall[int]:
    """Appends a command that every host runs once, for at most `timeout_s`. Returns the entry's index."""
    body = {"argv": list(argv), "timeout_s": timeout_s, "by": login_name()}
    added: CodeAddedJson = yield from send("POST", f"{_PATH}/run", body)
    return added["index"]


def retry(hosts: Sequence[str]) -> ApiCall[RetriedJson]:
    """Makes hosts retry the entry at which they failed. Without names, it concerns all hosts that are behind."""
    return send("POST", f"{_PATH}/retry", {"hosts": list(hosts)})


def entries() -> ApiCall[list[CodeViewJson]]:
    """Returns the code log, oldest entry first."""
    answer: CodeListJson = yield from get(_PATH)
    return answer["entries"]


def entry(index: int) -> ApiCall[CodeViewJson]:
    """Returns one entry of the code log, with the hosts that have acknowledged it and those that have not."""
    return get(f"{_PATH}/{index}")


def entry_when_acknowledged(index: int, wait_s: float) -> ApiCall[CodeViewJson]:
    """Returns an entry as soon as every live host has it, or as it is after `wait_s` seconds."""
    return get(f"{_PATH}/{index}", {"until": "acknowledged"}, wait_s=wait_s)


def is_settled(view: CodeViewJson) -> bool:
    """Returns whether waiting for an entry is over: each live host has acknowledged it, or has failed at it."""
    return set(view["missing"]) <= view["failed"].keys()


def acknowledgements(index: int) -> ApiCall[list[HostAcknowledgementJson]]:
    """Returns what each host has reported about an entry."""
    answer: HostAcknowledgementsJson = yield from get(f"{_PATH}/{index}/hosts")
    return answer["hosts"]


def status() -> ApiCall[CodeStatusJson]:
    """Returns the index of the code log, and how far each host has followed it."""
    return get(f"{_PATH}/status")


def diff(index: int, earlier: int | None = None) -> ApiCall[CodeDiffJson]:
    """Returns what changed up to an entry since an earlier one, by default the previous one."""
    return get(f"{_PATH}/{index}/diff", {"from": earlier})
