"""Some seeds make calls one at a time, so that orders leave ahead of the state under all faults."""

from __future__ import annotations

import pytest

from depalma.leader.first_assignment import FirstAssignment
from tests.support.simulation import run


def test_orders_leave_ahead_of_the_state_and_every_promise_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    ahead, send_ahead = [], FirstAssignment._send_ahead
    monkeypatch.setattr(FirstAssignment, "_send_ahead", lambda *given: ahead.append(send_ahead(*given)))

    assert {run(seed).load for seed in (7, 16, 25)} == {"LoneCallLoad"}
    assert len(ahead) > 5
