"""What the state keeps of the values that attempts have reported."""

from __future__ import annotations

from depalma.master.leader.report_batches import in_parts
from depalma.master.state.queries.progress import task_values
from depalma.model import Report
from depalma.model.output.reported_values import MAX_NAMES, packed_values
from tests.unit.state.conftest import Bench

SCORES = packed_values({f"iou/class {number}": 0.5 for number in range(MAX_NAMES)}, {"loss": (0.1, 0.9)})


def test_values_stay_while_a_task_waits_again_and_all_tasks_share_their_names(bench: Bench) -> None:
    bench.host()
    job = bench.submit(2, retries=1).id
    bench.assign((job, 0, 1), (job, 1, 1))
    bench.finish((job, 0, 1), values=SCORES)
    bench.finish((job, 1, 1), outcome="failed", values=SCORES)
    bench.cancel(job)
    bench.check_snapshot()

    state = bench.replayed().state
    ended, cancelled = (task_values(state, state.jobs[job], index) for index in (0, 1))
    assert ended == cancelled == SCORES
    assert ended.names is cancelled.names


def test_reports_with_many_values_are_split_over_log_commands() -> None:
    assert len(list(in_parts([Report(1, task, 1, "succeeded", values=SCORES) for task in range(100)]))) == 3
