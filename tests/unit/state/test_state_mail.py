"""Which mail a job gets."""

from __future__ import annotations

import pytest

from depalma.master.state import commands as c
from depalma.model import Dependency
from depalma.model.submission.mail import MAIL_WEBHOOK


@pytest.fixture(autouse=True)
def with_mail(bench):
    bench.host("h1")
    bench.ok(c.QueueMail(bench.tick()))


def mails(bench):
    bench.check_snapshot()
    return [event.detail["what"] for _, event in bench.state.webhooks.outboxes[MAIL_WEBHOOK].after(0, 100)]


@pytest.mark.parametrize(
    ("types", "outcome", "expected"),
    [
        ("ALL", "succeeded", ["began", "succeeded"]),
        ("END,FAIL", "failed", ["failed"]),
        ("fail", "succeeded", []),
        ("none", "failed", []),
        ("time_limit", "failed", []),
        ("time_limit", "timed_out", ["timed out"]),
        ("all,array_tasks", "failed", ["began", "succeeded", "began", "failed", "failed"]),
    ],
)
def test_an_array_whose_second_task_is_heard_of_only_at_its_end(bench, types, outcome, expected):
    bench.submit(2, mail_type=tuple(types.split(",")))
    bench.assign((1, 0, 1), (1, 1, 1))
    bench.start((1, 0, 1))
    bench.finish((1, 0, 1))
    bench.finish((1, 1, 1), outcome=outcome)
    assert mails(bench) == expected
    assert not bench.state.webhooks.by_name[MAIL_WEBHOOK].begun


def test_warnings_come_once_and_a_requeue_and_a_lost_dependency_are_told(bench):
    bench.submit(mail_type=("time_limit_50", "time_limit_90", "requeue"), timeout_s=1000.0, retries=1)
    bench.submit(mail_type=("invalid_depend",), after=(Dependency(1),))
    bench.assign((1, 0, 1))
    bench.start((1, 0, 1))
    for passed_s in (400, 600, 850, 950, 960):
        bench.ok(c.QueueMail(bench.now + passed_s))
        bench.check_snapshot()
    bench.finish((1, 0, 1), outcome="timed_out")
    bench.cancel(1)
    warnings = [f"has reached {percent}% of its time limit" for percent in (50, 90)]
    assert mails(bench) == [*warnings, "was queued again", "cancelled"]
