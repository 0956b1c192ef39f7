"""A blob stays in a host's cache while anything has pinned it."""

from __future__ import annotations

import contextlib
import time
from pathlib import Path

from depalma.agent.blobs.blob_cache import BlobCache


def test_the_outputs_of_many_tasks_are_released_within_a_lease(tmp_path: Path) -> None:
    """The agent's event loop stands still meanwhile."""
    cache, digests = BlobCache(tmp_path, 1 << 20), [f"{number:064x}" for number in range(20_000)]
    began_s = time.thread_time()

    with cache.pinned(digests[0]):
        with contextlib.ExitStack() as pins:
            for digest in digests:
                pins.enter_context(cache.pinned(digest))
        assert list(filter(cache.is_in_use, digests)) == digests[:1]

    assert not cache.is_in_use(digests[0])
    assert time.thread_time() - began_s < 2
