"""The routes that download a backup or a snapshot of the replicated state, and the blobs that it names."""

from __future__ import annotations

from depalma.client.http.transport import BYTES, Request
from depalma.client.routes.blobs import blob_path

#: How long the leader may take to write the snapshot before it answers.
_WRITE_S = 120.0


def download_request() -> Request:
    """Returns the request for `ConnectionPool.open_stream`, so that the snapshot need not be held in memory."""
    return Request("GET", "/v1/snapshot", accept=BYTES, stream=True, wait_s=_WRITE_S)


def backup_request() -> Request:
    """Returns the request that streams a backup without blobs and secrets."""
    return Request("GET", "/v1/backup", accept=BYTES, stream=True, wait_s=_WRITE_S)


def blob_request(digest: str, wait_s: float) -> Request:
    """Returns the request that streams a whole blob. The master may take `wait_s` seconds to begin its answer."""
    return Request("GET", blob_path(digest), accept=BYTES, stream=True, wait_s=wait_s)
