"""Values as users read them."""

from __future__ import annotations

import pytest

from depalma.ctl.render.job_ending import ending
from depalma.ctl.render.text_format import ago, clean, count, cut_apart, duration, figures, listed, size


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        (None, "-"), (-3, "0.0s"), (0, "0.0s"), (0.44, "0.4s"), (9.94, "9.9s"), (9.96, "10s"), (59.4, "59s"),
        (59.6, "1m00s"), (200, "3m20s"), (3600, "1h00m"), (7500, "2h05m"), (86400, "1d00h"), (1e6, "11d13h"),
    ],
)  # fmt: skip
def test_duration(seconds: float | None, expected: str) -> None:
    assert duration(seconds) == expected


@pytest.mark.parametrize(
    ("amount", "expected"),
    [
        (None, "-"),
        (0, "0 B"),
        (1023, "1023 B"),
        (1024, "1.0 KiB"),
        (1536, "1.5 KiB"),
        (200 << 20, "200 MiB"),
        (3 << 40, "3.0 TiB"),
    ],
)
def test_size(amount: int | None, expected: str) -> None:
    assert size(amount) == expected


def test_ago() -> None:
    assert ago(100.0, now=300.0) == "3m20s ago"
    assert ago(None) == "-"


def test_count_and_listed() -> None:
    assert [count(n, "task") for n in (0, 1, 2000)] == ["0 tasks", "1 task", "2,000 tasks"]
    assert count(2, "process") == "2 processes"
    assert listed(["a", "b", "c"]) == "a, b, c"
    assert listed(["a", "b", "c"], limit=2) == "a, b and 1 more"


def test_clean_leaves_nothing_that_moves_a_cursor() -> None:
    hostile = "a\x1b[2J\x1b]0;title\x07b\nc\td\re\u202ef\x9b5m"
    cleaned = clean(hostile)
    assert cleaned.isprintable()
    assert cleaned.startswith("a\\x1b[2J")
    assert clean("Grüße 東京 {}") == "Grüße 東京 {}"


def test_how_a_job_ended_is_said_once():
    tasks = {"total": 1, **dict.fromkeys(("succeeded", "failed", "cancelled", "lost", "pruned", "reused"), 0)}
    view = {
        "id": 3, "state": "cancelled", "tasks": tasks, "submitted_at": 1.0, "finished_at": 3.0,
        "reason": "cancelled: it had not started 1 s after its submission",
    }  # fmt: skip
    assert ending(view) == "job 3 cancelled after 2.0s: it had not started 1 s after its submission"
    assert ending({**view, "reason": "cancelled by ann"}) == "job 3 cancelled after 2.0s: cancelled by ann"


def test_numbers_have_the_digits_that_tell_them_apart() -> None:
    shown = ["0.000122601", "0.000122604", "0.3", "0.30000000000000004", "0.999996", "7", "12345.6", "1e+30"]
    texts = figures([*map(float, shown), 0.123456789, None])
    assert [texts[float(text)] for text in shown] == shown
    assert (texts[0.123456789], texts[None]) == ("0.12346", "nan")


def test_long_texts_are_not_cut_where_they_differ() -> None:
    texts = ["/data/sets/a/fold-1", "/data/sets/b/the/last/fold-1", "/data/sets/b/the/last/fold-2", "other and long"]
    assert cut_apart(texts, lambda text: text[:9]) == ["…ts/a/fol", "…ld-1", "…ld-2", "other and"]
