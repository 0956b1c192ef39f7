"""From `depalma.report` through the file of lines to values, curves and the estimated end."""

import random
import subprocess
import sys
from math import isfinite
from pathlib import Path

import msgspec
import pytest

import depalma
from depalma.agent.progress import files
from depalma.agent.progress.record import AttemptRecord
from depalma.client import reporting
from depalma.model.output.progress import FURTHER_POINTS, MAIN_CURVES, MAX_POINTS
from depalma.model.output.reported_values import MAX_NAMES, LastValues, extremes_of, handed_on, picked


@pytest.fixture
def lines_file(tmp_path, monkeypatch):
    for name, value in {"REPORT_DIR": tmp_path, "JOB_ID": 4, "TASK_INDEX": 7, "ATTEMPT": 1}.items():
        monkeypatch.setenv(f"DEPALMA_{name}", str(value))
    yield tmp_path / "4.7.1.report"
    reporting.end_task()


def take(path, record):
    while lines := files.read_lines(path, record):
        record.take(lines, 1.0, 1.0)
    return record.values


def test_numbers_arrive_exactly(lines_file):
    values = {"val/größe%": 0.1 + 0.2, "step": 2**53, "tiny": 5e-324}
    depalma.report(**values, diverged=float("inf"))
    assert take(lines_file, AttemptRecord(0)) == {**values, "diverged": None}


def test_each_value_belongs_to_the_step_of_its_call_or_else_to_the_last_one(lines_file):
    record = AttemptRecord(0)
    depalma.report({"val/loss": 9})
    depalma.report({"val/loss": 8}, step=10, progress=0.5)
    depalma.report(step=20, metrics=1)
    take(lines_file, record)
    depalma.report({"val/loss": 7})
    depalma.report({"val/loss": float("nan"), "step": 30})
    depalma.report({"val/loss": 6, "step": 40})
    take(lines_file, record)
    readings = [reading[1:] for reading in record.series.readings("val/loss")]
    assert readings == [(9, None, None), (8, 10, 0.5), (7, 20, 0.5), (6, 40, 0.5)]


def test_values_keep_their_steps_when_a_curve_is_thinned_and_names_run_out():
    rng, record, step = random.Random(1), AttemptRecord(0), 0
    record.take(b" ".join(b"x%d=0" % number for number in range(MAX_NAMES + 1)) + b"\n", 0, 0)
    for second in range(1, 30):
        steps = range(step, step := step + rng.randrange(1, 900))
        record.take(b"".join(b"x0=%d step=%d\n" % (one % 97, one) for one in steps), second, second)
        record.read_at = second
    readings = record.series.readings("x0")[1:]
    assert 100 < len(readings) < MAX_POINTS
    assert all(reading.value == reading.step % 97 for reading in readings)
    assert readings[-1].step == record.values["step"] == step - 1


def test_a_record_of_release_0_4_is_continued():
    record = msgspec.convert({"read_at": 1, "series": [{"loss": [(1, 5)]}, [], []]}, AttemptRecord)
    record.take(b"step=7 loss=4\n", 2, 2)
    assert record.series.readings("loss") == [(1, 5, None, None), (2, 4, 7, None)]


def test_bad_arguments_are_named_even_outside_a_task():
    with pytest.warns(RuntimeWarning, match="phase=<str>, the name 3, the name 'a=b'"):
        depalma.report({"loss": 1, "phase": "train", 3: 0.5, "a=b": 1, "later": None})
    with pytest.raises(TypeError, match="a dict or keywords"):
        depalma.report(0.5)


def test_any_name_without_an_equals_sign_arrives_and_none_is_skipped(lines_file):
    values = {"Validation Loss": 1, 'a 5" disk': 2, '"quoted"': 3, "iou[a, b];": 4, "tab\tand %s": 5, " ": 6, '"': 7}
    depalma.report(values)
    depalma.report({**values, "Validation Loss": None, "never": None})
    record = AttemptRecord(0)
    assert take(lines_file, record) == values
    assert not record.problems


@pytest.mark.parametrize("unusable", [{"phase": "train"}, {"a=1": 2}, {"x\ny": 2}, {"x" * 200: 2}, {"big": 10**400}])
def test_what_cannot_be_recorded_gives_a_warning_and_the_rest_is_kept(lines_file, unusable):
    depalma.report({"first": 1, **unusable, "last": 2})
    record = AttemptRecord(0)
    assert take(lines_file, record) == {"first": 1, "last": 2}
    assert "cannot be read" in record.problems["word"]


@pytest.mark.parametrize(
    "line",
    [b"step=5, loss=0.31, acc=0.9", b"done: step=5,loss=0.31;acc=0.9,", b'step=5 "loss"=0.31 acc=.9 x=None'],
)
def test_commas_and_other_words_are_no_obstacle(line):
    record = AttemptRecord(0)
    record.take(line + b"\n", 1, 1)
    assert (record.values, record.problems) == ({"step": 5, "loss": 0.31, "acc": 0.9}, {})


@pytest.mark.parametrize("word", ["loss=0,31", "loss=93.5%", "loss=NA", "loss="])
def test_an_unreadable_value_is_named_and_the_older_one_does_not_pass_for_the_last(word):
    record = AttemptRecord(0)
    record.take(f"loss=0.1\n{word} acc=1\n".encode(), 1, 1)
    assert record.values == {"loss": None, "acc": 1}
    assert f"`{word}` cannot be read" in record.problems["word"]
    assert picked(record.last_values, "min:loss") == {"min:loss": 0.1}


def test_the_lowest_and_highest_values_are_exact_however_many_lines_come_at_once(lines_file):
    rng = random.Random(1)
    losses = [rng.random() for _ in range(3000)]
    lines_file.write_text("once=7\n" + "".join(f"loss={loss!r}{' ' * 1000}\n" for loss in [*losses, float("-inf")]))
    record = AttemptRecord(0)
    assert take(lines_file, record) == {"once": 7, "loss": None}
    sent = msgspec.msgpack.decode(msgspec.msgpack.encode(record.last_values), type=LastValues)
    assert extremes_of(sent) == {"once": (7, 7), "loss": (min(losses), max(losses))}
    assert not record.problems


def test_an_attempt_takes_over_the_extremes_of_all_before_it_and_the_last_values_of_its_checkpoint():
    first = AttemptRecord(0)
    first.take(b"loss=5 best=1\n", 1, 1)
    of_checkpoint = first.last_values
    first.take(b"loss=2 late=9\n", 2, 2)
    second = AttemptRecord.beginning_with(handed_on(of_checkpoint, first.last_values), 0)
    second.take(b"loss=3\n", 1, 1)
    assert dict(second.last_values) == {"loss": 3, "best": 1}
    assert extremes_of(second.last_values) == {"loss": (2, 5), "best": (1, 1), "late": (9, 9)}
    assert picked(second.last_values, "late") == {}


def test_many_names_are_kept_with_short_curves_and_the_first_beyond_the_limit_is_named():
    record = AttemptRecord(0)
    record.take(b" ".join(b"x%d=0" % number for number in range(MAX_NAMES + 2)) + b" step=0\n", 0, 0)
    assert len(record.values) == MAX_NAMES + 1
    assert record.problems["names"].startswith(f"'x{MAX_NAMES}' and later names were not recorded")
    record.take(b"".join(b"x0=%d x99=%d\n" % (step, step) for step in range(200)), 200, 200)
    assert len(record.series.only("x99").curves["x99"]) <= FURTHER_POINTS < len(record.series.curves["x0"])
    assert len(record.series.only("").curves) == MAIN_CURVES + 1


def test_a_full_disk_does_not_fail_the_task_and_the_agent_follows_no_link(lines_file):
    lines_file.symlink_to("/dev/full")
    depalma.report(a=1)
    lines_file.unlink()
    lines_file.with_name("other").write_text("a=1\n")
    lines_file.symlink_to("other")
    assert take(lines_file, AttemptRecord(0)) == {}


def test_a_task_needs_only_the_standard_library(lines_file):
    program = "import depalma; depalma.report(a=1); depalma.checkpoint(); depalma.should_stop()"
    subprocess.run([sys.executable, "-S", "-c", program], cwd=Path(depalma.__file__).parents[1], check=True)
    assert lines_file.read_text() == "a=1\n"


def test_half_a_line_waits_for_its_rest_and_read_lines_free_the_disk(lines_file):
    record = AttemptRecord(0)
    with lines_file.open("ab", buffering=0) as file:
        file.write((b"loss=0.123456789" + b" " * 1000 + b"\n") * 18_000 + b"loss=1")
        assert take(lines_file, record) == {"loss": 0.123456789}
        assert "some values were skipped" in record.problems.pop("skipped")
        assert not record.problems
        files.read_lines(lines_file, record, has_ended=True)
        assert "end each line with a newline" in record.problems["line"]
        file.write(b"5\n")
    assert take(lines_file, record) == {"loss": 15}
    files.free_read_lines(lines_file, record)
    assert lines_file.stat().st_blocks * 512 < 4 * files.MOST_READ_BYTES


def test_a_damaged_record_counts_as_none(tmp_path):
    files.save(tmp_path, (4, 7, 1), AttemptRecord(5))
    assert files.load(tmp_path, (4, 7, 1)) == AttemptRecord(5)
    (tmp_path / "4/7.1.curves").write_bytes(b"\x86\0")
    assert files.load(tmp_path, (4, 7, 1)) is None


def test_a_long_curve_stays_small_and_even_and_keeps_a_spike():
    record = AttemptRecord(0)
    for second in range(1, 5001):
        record.take(b"x=%d\n" % (99 if second == 777 else second % 7), second, second)
        record.read_at = second
    times = [at for at, _ in record.series.curves["x"]]
    assert len(times) <= MAX_POINTS
    assert (777, 99) in record.series.curves["x"]
    assert {at // 250 for at in times} == set(range(21))


def test_the_estimate_leaves_out_the_start_and_the_work_of_earlier_attempts():
    record = AttemptRecord(0)
    record.take(b"progress=0.8\n", 300, 300)
    assert record.total_s() is None
    record.take(b"progress=0.85\n", 310, 310)
    assert record.total_s() == pytest.approx(340)


@pytest.mark.parametrize("seed", range(5))
def test_any_bytes_give_a_bounded_record_that_can_be_sent(seed):
    rng, record = random.Random(seed), AttemptRecord(0)
    pieces = [b"progress=", b"=", b" ", b" ", b"\n", b"nan", b"1e308", b"1e-320", b"-", b"1", b"\xff", b"\0", b"a" * 40]
    for second in range(200):
        record.take(b"".join(rng.choices(pieces, k=200)), rng.uniform(0, 100), second)
        assert isfinite(record.total_s() or 0)
    assert dict(record.last_values) == record.values
    assert msgspec.json.decode(msgspec.json.encode(record), type=AttemptRecord) == record
