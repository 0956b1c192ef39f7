"""How the output of tasks is cut into lines, marked and folded."""

import math
import random

from depalma.client.output.echo_lines import FOLD_S, OWN_REPEATS, Line, LineSplitter, RepeatFilter


def test_the_lines_do_not_depend_on_how_the_bytes_arrive():
    data = "größe\r\n\n10%\r50%\r100%\n".encode() + b"\xff no end"
    rng = random.Random(1)
    for _ in range(200):
        splitter, lines, rest = LineSplitter(), [], data
        while rest:
            size = rng.randint(0, 6)
            lines += splitter.feed(rest[:size], is_last=size >= len(rest))
            rest = rest[size:]
        assert lines == ["größe", "", "100%", "\ufffd no end"]


def test_a_line_of_many_tasks_is_shown_once_and_counted_when_its_time_is_over():
    repeats, line = RepeatFilter(), Line("stderr", "deprecated")

    assert [shown for n in range(100) for shown in repeats.take(f"7.{n}", line, 0)] == [("stderr", "[7.0] deprecated")]
    assert repeats.summaries(FOLD_S - 1) == []
    assert [shown.text for shown in repeats.take("8.0", line, FOLD_S)] == [
        "[99 more times] deprecated",
        "[8.0] deprecated",
    ]
    assert repeats.folded == 0


def test_one_task_may_repeat_a_line_a_few_times():
    repeats = RepeatFilter()

    shown = [each.text for _ in range(OWN_REPEATS + 1) for each in repeats.take("7.0", Line("stdout", "0 0"), 0)]

    assert shown == ["[7.0] 0 0"] * OWN_REPEATS
    assert repeats.summaries(math.inf) == [("stdout", "[once more] 0 0")]
