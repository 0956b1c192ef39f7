"""Which use of a card is a task's, and the lists of visible devices."""

from __future__ import annotations

import random

import pytest

from depalma.agent.gpus.readings import CardReading
from depalma.agent.gpus.variables import CUDA, gpu_variables, selected
from depalma.agent.progress.gpu_use import GpuRecord
from depalma.model import JobSpec
from depalma.model.machines.gpus import CardUse, GpuUse
from depalma.model.protocols.agents import Assignment

OWN, NEIGHBOUR, DESKTOP, CONTAINER = range(4)


@pytest.mark.parametrize(
    ("by_pid", "of_whole", "of_part"),
    [
        ({OWN: 30, DESKTOP: 20}, 30, 30),
        ({NEIGHBOUR: 45, DESKTOP: 5}, 0, 0),
        ({CONTAINER: 50}, 50, None),
        ({}, 50, None),
    ],
)
def test_a_task_is_idle_only_if_all_work_is_known_to_be_anothers(by_pid, of_whole, of_part):
    reading = CardReading(names=("0",), busy_percent=50, busy_by_pid=by_pid, drawing_pids=frozenset({DESKTOP}))
    assert reading.busy_percent_of({OWN}, {OWN, NEIGHBOUR}, shares=False) == of_whole
    assert reading.busy_percent_of({OWN}, {OWN, NEIGHBOUR}, shares=True) == of_part


def test_idleness_is_counted_anew_after_any_work_or_doubt():
    record, idle = GpuRecord(), CardUse(0, 5)
    for interruption in CardUse(50, 9), CardUse():
        record.take([idle, idle], 8)
        assert record.idleness(8)
        assert not record.idleness(9)
        record.take([idle, interruption], 2)
    assert record.total() == GpuUse(1.0, 9)


def test_numbers_without_cards_are_places_in_the_agents_own_list():
    assert gpu_variables(Assignment(1, 0, 1, 1, gpus=(1,)), JobSpec(kind="command"), {CUDA: "2, 3"})[CUDA] == "3"


def test_any_list_of_devices_selects_each_once_and_ends_at_nonsense():
    rng, names = random.Random(1), [("0", "GPU-a"), ("1", "GPU-b", "MIG-c"), ("1", "GPU-b", "MIG-d")]
    for _ in range(300):
        listed = ",".join(rng.choices(["0", "1", "2", "", "GPU-", "gpu-B", "MIG-d", "²"], k=rng.randint(1, 4)))
        places = selected(listed, names)
        assert len(set(places)) == len(places)
        assert selected(f"{listed},-1,0,1", names) == places
