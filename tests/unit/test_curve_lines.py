"""Which attempts of a task share a line in a chart."""

import pytest

from depalma.agent.progress.record import AttemptRecord
from depalma.master.state.steps import at_once
from depalma.model.output.progress import RecordedAttempt, lines_of

HOUR_S = 3600


def lines_for(*attempts, axis="step", has_checkpoint=False):
    """Each attempt starts an hour after the last, and reports its own number as the loss at one position a second."""
    recorded = []
    for number, positions in enumerate(attempts, start=1):
        start = number * HOUR_S
        record = AttemptRecord(start)
        record.series.has_checkpoint = has_checkpoint
        record.series.memory_bytes.append((start, 1000))
        text = "".join(f"loss={number} {axis}={position}\n" for position in positions)
        record.take(text.encode(), start + len(positions), len(positions))
        recorded.append(RecordedAttempt(number, start, record.series))
    return at_once(lines_of(recorded))


@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_a_restart_begins_a_new_line_on_its_own_time(has_checkpoint):
    first, second = lines_for([0, 1], [0, 1, 2], has_checkpoint=has_checkpoint)
    assert first.curves == {"loss": [(1, 1, 0, None), (2, 1, 1, None)]}
    assert second.curves == {"loss": [(1, 2, 0, None), (2, 2, 1, None), (3, 2, 2, None)]}


@pytest.mark.parametrize("axis", ["step", "progress"])
def test_a_resumed_attempt_replaces_the_steps_that_it_repeats_and_leaves_out_the_wait(axis):
    [line] = lines_for([0, 0.2, 0.4, 0.6], [0.3, 0.5], axis=axis, has_checkpoint=True)
    readings = [(reading.seconds, getattr(reading, axis), reading.value) for reading in line.curves["loss"]]
    assert readings == [(1, 0, 1), (2, 0.2, 1), (5, 0.3, 2), (6, 0.5, 2)]
    assert line.memory_bytes == [(0, 1000), (4, 1000)]


def test_a_restart_whose_first_report_comes_a_little_later_hides_nothing():
    assert [len(line.curves["loss"]) for line in lines_for([13, 500, 900], [17, 480])] == [3, 2]


def test_an_attempt_without_reports_interrupts_no_line():
    lines = lines_for([], [0, 1], [], [2, 3], [2, 3, 4], [0], [1])
    assert [line.attempts for line in lines] == [[1], [2, 4, 5], [3], [6, 7]]


@pytest.mark.parametrize(("has_checkpoint", "attempts"), [(False, [[1], [2]]), (True, [[1, 2]])])
def test_without_steps_the_checkpoint_decides(has_checkpoint, attempts):
    assert [line.attempts for line in lines_for([0], [1], axis="other", has_checkpoint=has_checkpoint)] == attempts
