"""Algorithms of the state and the scheduler on seeded random input, against the most naive way to the same result."""

from __future__ import annotations

import random
from collections import Counter
from math import inf

import pytest

from depalma import items
from depalma.master.leader.dry_run import first_states
from depalma.master.scheduler.fair_share import FairShare, PriorityQueue
from depalma.master.scheduler.forecast import CapacityTimeline, level
from depalma.master.state import commands as c
from depalma.master.state import completions, steps
from depalma.master.state.completions import Completions
from depalma.master.state.jobs import Job
from depalma.master.state.queries.job_statistics import task_map
from depalma.master.state.queue.gangs import failed_members
from depalma.master.state.steps import at_once
from depalma.master.state.task_states import BLOCKED, FAILURES, WORDS
from depalma.model import FINAL_STATES, Dependency, JobSpec, Payload

MEETS = {"ok": {"succeeded"}, "fail": {"failed"}, "any": FINAL_STATES}


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    for module in (steps, completions):
        monkeypatch.setattr(module, "BATCH", 3)


def generators(count):
    return map(random.Random, range(count))


def indices_of(job):
    return range(job.first, job.first + job.total)


def job_in_random_states(rng, count, **fields):
    job = Job(1, JobSpec(kind="command", count=count, first_index=rng.randrange(5), **fields), 0, 0.0)
    code = 0
    for position in range(count):
        code = rng.randrange(len(WORDS)) if rng.random() < 0.2 else code
        job.states[position] = code
    return job


def naive_ends(jobs, outcomes):
    """Returns how each task of a graph ends. Jobs wait only for earlier ones."""
    ends = {}
    for job in jobs:
        for index in indices_of(job):
            runs = all(ends.get((one.job, index if one.each else None)) in MEETS[one.when] for one in job.spec.after)
            ends[job.id, index] = outcomes[job.id, index] if runs else "cancelled"
        own = [ends[job.id, index] for index in indices_of(job)]
        ends[job.id, None] = min(own, key=["failed", "cancelled", "succeeded"].index)
    return {task: ends[task] for task in outcomes}


def run_in_random_order(bench, rng, outcomes):
    def states():
        return {(job, index): bench.state.jobs[job].state_of(index) for job, index in outcomes}

    while queued := [task for task, word in states().items() if word == "queued"]:
        outcome = outcomes[rng.choice(queued)]
        rng.shuffle(queued)
        chosen = [task for task in queued if outcomes[task] == outcome][: rng.randint(1, 9)]
        refs = [(job, index, bench.state.jobs[job].last_attempt(index) + 1) for job, index in chosen]
        bench.assign(*refs)
        bench.finish(*refs, outcome=outcome)
    return states()


def test_the_ends_of_a_graph_follow_from_its_dependencies_in_any_order(make_bench):
    for rng in generators(40):
        bench, jobs = make_bench(), []
        bench.host()
        for _ in range(6):
            sources = rng.sample(jobs, min(len(jobs), rng.randint(0, 2)))
            after = tuple(Dependency(job.id, rng.choice(list(MEETS)), rng.random() < 0.7) for job in sources)
            jobs.append(bench.submit(rng.randint(1, 9), first_index=rng.randrange(3), after=after))
        outcomes = {(job.id, index): rng.choice(["succeeded", "failed"]) for job in jobs for index in indices_of(job)}

        assert run_in_random_order(bench, rng, outcomes) == naive_ends(jobs, outcomes)


def test_a_graph_whose_failures_are_retried_ends_as_if_nothing_had_failed(make_bench):
    for rng in generators(20):
        bench, jobs = make_bench(), []
        bench.host()
        for _ in range(5):
            sources = rng.sample(jobs, min(len(jobs), 2))
            jobs.append(bench.submit(7, after=tuple(Dependency(job.id, each=rng.random() < 0.6) for job in sources)))
        successes = {(job.id, index): "succeeded" for job in jobs for index in indices_of(job)}
        run_in_random_order(bench, rng, successes | {(1, index): "failed" for index in rng.sample(range(7), 4)})

        bench.ok(c.RetryJobs("", (1,), bench.tick()))

        assert run_in_random_order(bench, rng, successes) == successes


def test_what_ended_since_a_place_is_a_filter_of_the_whole_order():
    for rng in generators(300):
        done, singles = Completions(5), rng.sample(range(5, 25), 15)
        range_after = rng.choice([None, *singles])
        for index in singles:
            done.add_cancelled([index], 0, "", 1.0)
            if rng.random() < 0.3:
                done.withdraw(index)
            if index == range_after:
                done.add_range(25, 8, 1.0)
        since, wanted = rng.randrange(len(done)), range(*sorted(rng.sample(range(40), 2)))

        naive = [done[place] for place in range(since, len(done)) if done[place] in wanted and done.counts_at(place)]
        assert [index for batch in done.ended_since(since, wanted) for index in batch] == naive


def test_start_deadlines_cancel_exactly_the_late_tasks_even_if_clocks_go_back(make_bench):
    for rng in generators(20):
        bench, deadlines, late = make_bench(), [], set()
        job = bench.submit(0, open=True, task_start_within_s=3)
        for _ in range(30):
            at = bench.tick(rng.choice([-2, 0, 0, 1, 3]))
            if rng.random() < 0.7:
                bench.ok(c.AddTasks("", job.id, Payload(inline=items.pack([b"", b""])), 2, at))
                deadlines += [at + 3] * 2
            else:
                bench.ok(c.PassTime(at))
                late |= {index for index, deadline in enumerate(deadlines) if deadline <= at}
            assert set(job.finished_order) == late


def test_failed_members_are_those_of_gangs_with_a_failure():
    for rng in generators(100):
        size = rng.randint(1, 4)
        job = job_in_random_states(rng, 10 * size, gang=size)
        failed = {position // size for position, code in enumerate(job.states) if code in FAILURES}
        assert list(failed_members(job)) == [position for position in range(job.total) if position // size in failed]


def test_the_map_of_tasks_counts_each_in_its_cell():
    for rng in generators(100):
        job = job_in_random_states(rng, rng.randint(1, 300))
        found = at_once(task_map(job, 0, job.total, rng.randint(1, 80)))
        naive = Counter((job.state_of(index), (index - job.first) // found.per_cell) for index in indices_of(job))
        assert Counter({(word, cell): n for word, row in found.states.items() for cell, n in enumerate(row)}) == naive


def test_a_dry_run_blocks_the_tasks_whose_counterparts_have_not_ended(make_bench):
    for rng in generators(100):
        state = make_bench().state
        state.jobs = {number: job_in_random_states(rng, rng.randint(1, 20)) for number in (1, 2)}
        after = tuple(Dependency(number, each=True) for number in state.jobs)
        found = at_once(first_states(state, JobSpec(kind="command", count=15, first_index=2, after=after)))
        for index, code in enumerate(found, 2):
            waits = any(job.has(index) and job.state_of(index) not in FINAL_STATES for job in state.jobs.values())
            assert (code == BLOCKED) == waits


def test_the_queue_is_read_by_priority_then_share_then_age(make_bench):
    for rng in generators(20):
        bench = make_bench()
        bench.host(slots=9)
        for user in rng.sample("abc", 3):
            ref = (bench.submit(user=user).id, 0, 1)
            bench.assign(ref)
            bench.tick(rng.uniform(1, 100))
            bench.finish(ref)
        jobs = [
            bench.submit(user=rng.choice("abc"), priority=rng.randrange(2), cpus=rng.randint(1, 3)) for _ in range(20)
        ]
        state, shares, read = bench.state, FairShare(bench.state, bench.now), []

        state.ready.put_in_order()
        for priority in state.ready.priorities():
            queue = PriorityQueue(state, priority, shares, {}, lambda *_: True)
            while (cursor := at_once(queue.first())) is not None:
                read.append(cursor.job.id)
                cursor.next_job(state)

        naive = sorted((-job.spec.priority, shares.key(state.shares.usage(job.spec.user)), job.id) for job in jobs)
        assert read == [job for _, _, job in naive]


def test_a_capacity_timeline_agrees_with_a_simulation_second_by_second():
    for rng in generators(200):
        timeline = CapacityTimeline(8, rng.randint(1, 9), lambda job: 0, [])
        timeline.ends = [(rng.randint(1, 30), rng.randint(1, 2), 0) for _ in range(rng.randint(0, 4))]
        timeline.work = work = rng.randint(0, 100)
        naive = inf
        for second in range(200):
            free = 8 - sum(taken for end, taken, _ in timeline.ends if end > second)
            if free >= timeline.own and work <= free:
                naive = second + work / free
                break
            work = max(0, work - free)
        assert level(timeline, 0.0) == pytest.approx(naive)
