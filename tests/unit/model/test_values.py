"""Durations, sizes, times and ids: the tables of docs/values.md, and whatever else may be typed."""

from __future__ import annotations

import contextlib
import random
import re
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from depalma.ctl.render.text_format import duration
from depalma.ctl.slurm.notation import parse_time_s
from depalma.ctl.spec.flags import AFTER
from depalma.model.text.id_lists import parse_ids
from depalma.model.text.quantities import Ambiguous, parse_duration, parse_size
from depalma.model.text.times import parse_moment, parse_past

PAGE = (Path(__file__).parents[3] / "docs" / "values.md").read_text()
BERLIN = ZoneInfo("Europe/Berlin")
NOW = datetime(2026, 11, 26, 12, tzinfo=BERLIN).timestamp()
READERS = {
    "Durations": lambda text: f"{parse_duration(text):g}",
    "Sizes": lambda text: str(parse_size(text)),
    "Times to come": lambda text: f"{datetime.fromtimestamp(parse_moment(text, NOW, BERLIN), BERLIN):%F %R}",
    "Times that were": lambda text: f"{datetime.fromtimestamp(parse_past(text, NOW, BERLIN), BERLIN):%F %R}",
    "Lists of ids": lambda text: " ".join(parse_ids(text)),
}


def examples(section: str) -> list[tuple[str, str]]:
    rows = re.findall(r"^\| (`.*) \| (.*) \|$", PAGE.split(f"## {section}\n")[1].split("\n## ")[0], re.MULTILINE)
    assert rows
    return [(text, meaning) for texts, meaning in rows for text in re.findall("`(.*?)`", texts)]


@pytest.mark.parametrize("section", READERS)
def test_the_table_is_true(section):
    read = READERS[section]
    for text, meaning in examples(section):
        if meaning in ("ambiguous", "in the past"):
            with pytest.raises(ValueError, match=meaning):
                read(text)
        else:
            assert read(text) == read(f" {text}\r".replace(" ", "\xa0")) == meaning, text


@pytest.mark.parametrize("section", READERS)
def test_a_slip_of_the_finger_is_read_or_refused_and_never_a_crash(section):
    rng = random.Random(1)
    texts = [text for text, _ in examples(section)]
    read = 0
    for _ in range(1500):
        text = rng.choice(texts)
        at = rng.randrange(len(text))
        slip = rng.choice([*"0129:-+., /@Tzm²٣\0\udcff", "", "9" * 30])
        with contextlib.suppress(ValueError):
            read += bool(READERS[section](text[:at] + slip + text[at + rng.randrange(2) :]))
    assert 0 < read < 1500


def test_both_readings_are_named():
    with pytest.raises(Ambiguous, match="write 1h30m or 1h30s"):
        parse_past("1h30", NOW)
    with pytest.raises(Ambiguous, match="write 2027-01-02 or 2027-02-01"):
        parse_moment("01/02/2027 9:00", NOW)
    with pytest.raises(Ambiguous, match=r"02:30:00\+02:00 or 2027-10-31T02:30:00\+01:00"):
        parse_moment("2027-10-31 02:30", NOW, BERLIN)


@pytest.mark.parametrize("text", ["20261301", "2026-11", "12-24", "31.02.2026", "13pm"])
def test_a_bad_date_is_no_duration(text):
    with pytest.raises(ValueError, match="is not a time that was"):
        parse_past(text, NOW)


def test_what_is_printed_can_be_typed():
    rng = random.Random(2)
    for _ in range(300):
        seconds = 10 ** rng.uniform(1, 8)
        assert parse_duration(duration(seconds)) == pytest.approx(seconds, rel=0.05)


def test_slurms_time_is_the_same_duration():
    for text, seconds in (("1-12:30", "131400"), ("90min", "5400"), ("90", "5400"), ("UNLIMITED", "0")):
        assert parse_time_s(text) == int(seconds)


def test_a_job_waits_for_a_list():
    assert AFTER.convert("3-4,last:any", None, None) == [("3", "any"), ("4", "any"), ("last", "any")]
    assert AFTER.convert("3:fail, 4", None, None) == [("3", "fail"), ("4", "ok")]
