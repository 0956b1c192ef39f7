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
from depalma.agent.progress.record import MAX_NAMES, AttemptRecord
from depalma.client import reporting
from depalma.model.progress import MAX_POINTS


@pytest.fixture
def lines_file(tmp_path, monkeypatch):
    for name, value in {"REPORT_DIR": tmp_path, "JOB_ID": 4, "TASK_INDEX": 7, "ATTEMPT": 1}.items():
        monkeypatch.setenv(f"DEPALMA_{name}", str(value))
    yield tmp_path / "4.7.1.report"
    reporting.end_task()


def take(path, record):
    record.take(files.read_lines(path, record), 1.0, 1.0)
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
    with pytest.raises(TypeError, match="phase=str"):
        depalma.report(loss=1, phase="train")
    with pytest.raises(ValueError, match="'a b'"):
        depalma.report(**{"a b": 1})
    with pytest.raises(TypeError, match="a dict or keywords"):
        depalma.report(0.5)
    with pytest.raises(TypeError, match="name 3 must be a str"):
        depalma.report({3: 0.5})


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
        file.write(b"loss=0.123456789\n" * 1_100_000 + b"loss=1")
        assert take(lines_file, record) == {"loss": 0.123456789}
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
    assert len(record.values) == MAX_NAMES + 1
    assert msgspec.json.decode(msgspec.json.encode(record), type=AttemptRecord) == record
