"""Cycles and depths of graphs, against naive references."""

from __future__ import annotations

import random
from itertools import pairwise

import pytest

from depalma.master.state.handlers.graphs import check_acyclic, find_cycle
from depalma.model import Dependency, JobSpec
from depalma.model.jobs import MAX_GRAPH


def specs_of(**waits_for):
    names = list(waits_for)
    return [
        JobSpec(kind="command", argv=("true",), name=name, after=tuple(Dependency(-1 - names.index(n)) for n in after))
        for name, after in waits_for.items()
    ]


@pytest.mark.parametrize(
    ("graph", "cycle"),
    [
        ({"a": ["a"]}, "a after a"),
        ({"a": ["c"], "b": ["a"], "c": ["b"]}, "a after c after b after a"),
        ({"fetch": [], "fit": ["fetch", "plot"], "plot": ["fetch", "fit"]}, "fit after plot after fit"),
    ],
)
def test_a_cycle_is_refused_with_its_jobs(graph, cycle):
    assert f"after: a cycle: {cycle}; allowed" in check_acyclic(specs_of(**graph)).message


def test_a_long_cycle_has_a_short_message():
    ring = {f"j{number}": [f"j{(number + 1) % 500}"] for number in range(500)}

    assert "j17 after j18 after … after j0; allowed" in check_acyclic(specs_of(**ring)).message


def waits_for_itself(graph, job):
    reached, frontier = set(), [job]
    while frontier:
        new = set(graph[frontier.pop()]) - reached
        reached |= new
        frontier += new
    return job in reached


def test_random_graphs_agree_with_naive_references():
    generator, cyclic = random.Random(1), 0
    for _ in range(2000):
        size, density = generator.randint(1, 9), generator.random() * 0.3
        graph = {job: [other for other in range(size) if generator.random() < density] for job in range(size)}

        cycle = find_cycle(graph)

        assert bool(cycle) == any(waits_for_itself(graph, job) for job in graph), graph
        if cycle:
            cyclic += 1
            assert cycle[0] == cycle[-1]
            assert all(earlier in graph[job] for job, earlier in pairwise(cycle)), graph
    assert 500 < cyclic < 1500


class CountedJob(int):
    """A position that counts how often it is looked up."""

    lookups = 0

    def __hash__(self):
        CountedJob.lookups += 1
        return super().__hash__()


@pytest.mark.parametrize("step", [1, -1])
def test_a_chain_of_ten_times_the_length_takes_ten_times_the_steps(step):
    def lookups(length):
        chain = {CountedJob(job): [CountedJob(job + step)] for job in range(length)}
        CountedJob.lookups = 0
        assert find_cycle(chain) == []
        return CountedJob.lookups

    assert 0 < lookups(MAX_GRAPH) < 11 * lookups(MAX_GRAPH // 10)
