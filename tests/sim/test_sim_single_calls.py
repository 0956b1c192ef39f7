"""Some seeds make calls one at a time, so that assignments share the log entry of their submission under all faults."""

from __future__ import annotations

import pytest

from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.task_messages import TaskMessages
from depalma.model import AttemptRef
from tests.support.simulation import run


def test_single_calls_are_sent_from_the_apply_callback_and_no_check_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[AttemptRef] = []
    assign_at_once = TaskMessages.assign_at_once

    def recording(orders: TaskMessages, session: AgentSession, ref: AttemptRef) -> bool:
        is_sent = assign_at_once(orders, session, ref)
        if is_sent:
            sent.append(ref)
        return is_sent

    monkeypatch.setattr(TaskMessages, "assign_at_once", recording)

    assert {run(seed).load for seed in (7, 16, 25)} == {"SingleCallLoad"}
    assert len(sent) > 5
