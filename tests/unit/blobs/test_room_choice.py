"""Only as many old jobs go as a shortage needs, and only such as free room."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from depalma.master.blobs.room_choice import Shortage, jobs_to_delete
from depalma.master.state.steps import at_once

SIZES = {"a": 1, "b": 1, "c": 1, "d": 2, "L": 10}


def chosen(jobs: Mapping[int, Collection[str]], staying: Collection[str], lacking: int) -> list[int] | None:
    shortage = Shortage(lambda digest: {"disk": SIZES[digest]}, lambda freed: freed["disk"] >= lacking)
    return at_once(jobs_to_delete(jobs, staying, shortage))


@pytest.mark.parametrize(
    ("jobs", "staying", "lacking", "expected"),
    [
        pytest.param({7: "a", 2: "b", 3: "c"}, "", 2, [7, 2], id="the oldest"),
        pytest.param({1: "a", 2: "b"}, "a", 1, [2], id="a data set has the same blob"),
        pytest.param({1: "L", 2: "a", 3: "L"}, "", 5, [1, 3], id="two share a blob"),
        pytest.param({1: "a", 2: "L"}, "", 5, [2], id="a small one would not help"),
        pytest.param({1: "a", 2: "b"}, "", 3, None, id="all are too few"),
        pytest.param({1: "a"}, "", 0, [], id="nothing lacks"),
    ],
)
def test_the_choice(jobs: dict[int, str], staying: str, lacking: int, expected: list[int] | None) -> None:
    assert chosen(jobs, staying, lacking) == expected


BLOBS = st.sets(st.sampled_from(sorted(SIZES)), max_size=3)


@given(st.lists(BLOBS, max_size=6), BLOBS, st.integers(1, 15))
def test_a_choice_is_enough_and_has_no_needless_job(blobs: list[set[str]], staying: set[str], lacking: int) -> None:
    jobs = dict(enumerate(blobs))

    def is_enough(going: Collection[int]) -> bool:
        left = staying.union(*(jobs[job] for job in jobs if job not in going))
        return sum(SIZES[digest] for digest in set().union(*blobs) - left) >= lacking

    going = chosen(jobs, staying, lacking)
    if going is None:
        assert not is_enough(jobs)
    else:
        assert is_enough(going)
        assert not any(is_enough(set(going) - {job}) for job in going)
