"""Which warnings of a job's many tasks are shown."""

import pytest

from depalma.model.output.task_warnings import WarnedTask, most_varied


@pytest.mark.parametrize(
    "common", ["left out: 'out/run {}'", "left out: out/{}.txt", "the image's '{0}', '{0}b' are lost"]
)
def test_a_warning_that_names_another_file_for_each_task_hides_no_other(common):
    tasks = [WarnedTask(index, (common.format(name),)) for index, name in enumerate("abcdefgh")]
    assert 8 in [each.task for each in most_varied([*tasks, WarnedTask(8, ("the save is half written",))])]


def test_spare_places_go_to_the_rarer_warning():
    tasks = [WarnedTask(index, ("common", *["rare"] * (index >= 8))) for index in range(10)]
    assert [each.task for each in most_varied(tasks)] == [0, 1, 2, 8, 9]
