"""The rule of `--prune`, from the lines of a program to the verdict."""

from __future__ import annotations

from collections.abc import Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from depalma.agent.progress.record import AttemptRecord, RungRecord
from depalma.model.submission.pruning import Ladder, Rungs


def rungs_of(lines: Iterable[str]) -> Rungs:
    record = AttemptRecord(0.0, trial=RungRecord("loss"))
    record.take("".join(f"{line}\n" for line in lines).encode(), 1.0, 1.0)
    assert record.trial is not None
    return record.trial.rungs


def sweep(positions: list[str], losses: Iterable[float], *, highest_wins: bool = False) -> list[int]:
    """Runs trials of constant losses one after the other, and returns how many reports each has made."""
    ladder, made = Ladder(), []
    for task, loss in enumerate(losses):
        lines = [f"{position} loss={loss}" for position in positions]
        for count in range(1, len(lines) + 1):
            if ladder.enter(task, rungs_of(lines[:count]), highest_wins=highest_wins, has_succeeded=False):
                break
        else:
            ladder.enter(task, rungs_of(lines), highest_wins=highest_wins, has_succeeded=True)
        made.append(count)
    return made


def steps(numbers: Iterable[int]) -> list[str]:
    return [f"step={number}" for number in numbers]


@pytest.mark.parametrize(
    ("positions", "stops_after"),
    [
        (steps([1, 2, 3]), 1),
        (steps([500, 1000, 1500]), 1),
        (steps(range(30)), 2),
        (steps(range(1, 82)), 1),
        (steps(range(1, 251)), 3),
        (steps(range(100, 10_001, 100)), 1),
        ([""] * 250, 3),
        ([f"progress={number / 100}" for number in range(1, 101)], 2),
    ],
)
def test_any_way_of_counting_stops_a_bad_trial_early(positions: list[str], stops_after: int) -> None:
    whole = len(positions)
    assert sweep(positions, [2, 3, 1]) == [whole, stops_after, whole]
    assert sweep(positions, [2, 3, 1], highest_wins=True) == [whole, whole, stops_after]


def test_a_third_goes_on_and_so_do_ties() -> None:
    assert sweep(steps([1, 2, 3]), [1, 5, 6, 2, 3, 1, 1]) == [3, 1, 1, 3, 1, 3, 3]


@pytest.mark.parametrize("highest_wins", [False, True])
@pytest.mark.parametrize("loss", ["nan", "inf", "-inf"])
def test_nan_falls_behind_even_alone(loss: str, highest_wins: bool) -> None:
    assert sweep(["progress=0.2", "progress=1"], [float(loss), 7], highest_wins=highest_wins) == [1, 2]


def test_steps_count_only_while_the_length_of_a_trial_is_known() -> None:
    ladder = Ladder()

    def enter(task: int, last_step: int, *, has_succeeded: bool = False) -> bool:
        lines = [f"{step} loss={task}" for step in steps(range(1, last_step + 1))]
        return ladder.enter(task, rungs_of(lines), highest_wins=False, has_succeeded=has_succeeded)

    assert not enter(0, 100)
    assert not enter(1, 3)
    enter(2, 9, has_succeeded=True)  # It has given up early.
    assert not enter(3, 3)
    enter(0, 100, has_succeeded=True)
    assert enter(4, 3)
    assert not enter(5, 100), "it had ended before it was judged"


@pytest.mark.parametrize("every", [100, 300])
def test_steps_do_not_count_once_a_trial_has_reported_progress(every: int) -> None:
    positions = [f"step={step}" + f" progress={step / 400}" * (step % every == 0) for step in range(10, 401, 10)]
    assert sweep(positions, [1, 2]) == [40, 10 if every == 100 else 40]


def test_a_value_belongs_to_the_step_before_it_however_many_lines_come_at_once() -> None:
    lines = [line for step in range(1, 1000) for line in (f"step={step}", f"other=1 loss={-step}")]
    assert rungs_of(lines) == tuple((rung, -(3**rung)) for rung in range(7))


POSITIONS = st.one_of(
    st.builds(lambda first, count, gap: steps(range(first * gap, (first + count) * gap, gap)),
              st.integers(0, 1), st.integers(1, 30), st.integers(1, 1000)),
    st.integers(1, 30).map(lambda count: [f"progress={(done + 1) / count}" for done in range(count)]),
    st.integers(1, 30).map(lambda count: [""] * count),
)  # fmt: skip


@given(POSITIONS, st.lists(st.integers(0, 9), min_size=1, max_size=6))
def test_the_best_trial_ends_and_the_direction_is_a_mirror(positions: list[str], losses: list[int]) -> None:
    made = sweep(positions, losses)
    assert made[losses.index(min(losses))] == len(positions)
    assert made == sweep(positions, [-loss for loss in losses], highest_wins=True)


@given(POSITIONS)
def test_no_trial_is_pruned_at_its_last_report(positions: list[str]) -> None:
    ladder = Ladder()
    ladder.enter(0, rungs_of(f"{at} loss=0" for at in positions), highest_wins=False, has_succeeded=True)
    assert not ladder.enter(1, rungs_of(f"{at} loss=nan" for at in positions), highest_wins=False, has_succeeded=False)


@given(st.lists(st.tuples(st.integers(0, 3), st.integers(-5, 45), st.none() | st.floats(), st.booleans())))
def test_a_repeat_changes_nothing(reports: list[tuple[int, int, float | None, bool]]) -> None:
    once, twice = Ladder(), Ladder()
    for task, rung, value, has_succeeded in reports:
        verdicts = [
            ladder.enter(task, ((rung, value),), highest_wins=False, has_succeeded=has_succeeded)
            for ladder in (once, twice, twice)
        ]
        assert verdicts == [verdicts[0], verdicts[0], False]
    assert once == twice
