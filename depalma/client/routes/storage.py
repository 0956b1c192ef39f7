"""The routes about the room in the cluster's store."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING

from depalma.client.http.transport import JSON, Request
from depalma.client.routes.plain import get

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import StorageViewJson


def storage() -> ApiCall[StorageViewJson]:
    """Returns how full the store is, what each user stores, and which blobs have too few copies."""
    return get("/v1/storage")


def spare(job_ids: Sequence[int]) -> ApiCall[None]:
    """Tells the leader not to evict these jobs to make room for the uploads that follow.

    A refusal is ignored, because the submission that follows says better what is wrong.
    """
    if job_ids:
        yield Request("POST", "/v1/storage/spare", json.dumps({"jobs": job_ids}).encode(), JSON, raw=True)
