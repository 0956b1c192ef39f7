"""The values of `--signal` and of `--memory` with a range."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from depalma.model.attempts.signals import WARNING_SIGNALS, parse_signal_option
from depalma.model.text.quantities import parse_size_range


@given(st.sampled_from(WARNING_SIGNALS), st.sampled_from(["", "SIG"]), st.integers(1, 999), st.integers(0, 999))
def test_what_is_written_is_read_back(name, prefix, number, more):
    assert parse_signal_option(f"{prefix}{name}@{number}".lower()) == (name, number)
    assert parse_size_range(f"{number}M .. {number + more}MiB") == (number << 20, (number + more) << 20)


@given(st.lists(st.sampled_from(["USR1", "@", "..", ".", "1", "0", "G", " ", "-", "²"]), max_size=6).map("".join))
def test_any_text_is_refused_or_gives_usable_values(text):
    with contextlib.suppress(ValueError):
        assert parse_signal_option(text).warn_before_s > 0
    with contextlib.suppress(ValueError):
        least, most = parse_size_range(text)
        assert most == 0 or 0 < least <= most


def test_short_forms_of_a_signal():
    assert [parse_signal_option(text) for text in ("10", "@2m")] == [("USR1", 60), ("", 120)]


@pytest.mark.parametrize("text", ["4..32G", "32G..4G", "4G..", "0G..4G", "4M...5G"])
def test_a_doubtful_range_is_refused_with_an_example(text):
    with pytest.raises(ValueError, match="such as 4G"):
        parse_size_range(text)
