"""The route that downloads a snapshot of the replicated state."""

from __future__ import annotations

from depalma.client.http.transport import BYTES, Request

#: How long the leader may take to write the snapshot before it answers.
_WRITE_S = 120.0


def download_request() -> Request:
    """Returns the request for `ConnectionPool.open_stream`, so that the snapshot need not be held in memory."""
    return Request("GET", "/v1/snapshot", accept=BYTES, stream=True, wait_s=_WRITE_S)
