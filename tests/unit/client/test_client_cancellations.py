"""Cancelled futures reach the cluster in few requests."""

from __future__ import annotations

import json
import threading
from typing import Any

from depalma import Client


def test_many_go_together_and_nobody_waits_for_the_master(play: Any) -> None:
    thaw = threading.Event()
    master = play.master(lambda seen: thaw.wait(600) and play.answer({"cancelled": []}))
    with Client([master.url], token="t") as client:
        for task in range(15_000):
            client._core.cancel_soon(7, task)
        thaw.set()
    requests = [json.loads(seen.body)["tasks"] for seen in master.seen]
    assert [task for tasks in requests for task in tasks] == [f"7.{task}" for task in range(15_000)]
    assert len(requests) <= 3
    assert max(map(len, requests)) <= 10_000
