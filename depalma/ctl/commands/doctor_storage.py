"""What `doctor` says about large data."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from depalma.ctl.commands.doctor_finding import Finding
from depalma.ctl.render.text_format import count, listed, size
from depalma.ctl.session import CliSession
from depalma.errors import Rejected

_MOST_NAMED = 10


def storage_findings(session: CliSession) -> Iterator[Finding]:
    """Yields the use of the masters' budget, and the data that has too few copies."""
    try:
        storage = session.get("/v1/storage")
    except Rejected as error:
        if error.code in ("not_found", "old_masters"):
            return
        raise
    detail = f"the masters use {size(storage['master_bytes'])} of {size(storage['master_budget_bytes'])}"
    if storage["blobs_on_hosts"]:
        detail += f"; only on hosts, and in no automatic backup: {count(storage['blobs_on_hosts'], 'blob')}"
    yield Finding("ok", "data", detail)
    for blob in storage["too_few_copies"][:_MOST_NAMED]:
        yield _too_few_copies(blob, storage["copies"])
    if len(storage["too_few_copies"]) > _MOST_NAMED:
        yield Finding("warn", "copies", "more blobs have too few copies; the web UI lists them")


def _too_few_copies(blob: dict[str, Any], wanted: int) -> Finding:
    owners = [f"data set {name}" for name in blob["data_sets"]] + [f"job {job}" for job in blob["jobs"]]
    what = f"blob {blob['id']} of {listed(owners, limit=3) or 'the code log or a schedule'}"
    if not blob["hosts"]:
        return Finding("fail", "copies", f"{what} is on no connected host; start the hosts that are down")
    copies = f"{wanted - blob['missing_copies']} of {wanted} copies (on {listed(blob['hosts'])})"
    return Finding("warn", "copies", f"{what} has {copies}: {blob['problem'] or 'another is being made'}")
