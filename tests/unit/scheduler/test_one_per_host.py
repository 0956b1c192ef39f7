"""Jobs over several hosts: where they go, what they wait for, and what is refused."""

import pytest

from depalma.master.state import commands as c
from depalma.master.state.handlers.validation import spec_problem
from depalma.master.state.queries.verdict import verdict_of
from depalma.master.state.steps import at_once
from depalma.model import JobSpec
from tests.unit.scheduler.test_gang_dispatch import preempted


@pytest.fixture(autouse=True)
def hosts(bench):
    bench.host("large", slots=8, priority=5)
    bench.host("small", slots=2)


def why(bench, job):
    return at_once(verdict_of(bench.state, job, {})).line


def test_members_never_share_a_host_but_gangs_do(bench):
    job = bench.submit(6, hosts=2, pack=True)
    assert len(bench.dispatch()) == 4
    assert [run.hosts for run in job.gangs.values()] == [("large", "small")] * 2


def test_the_state_refuses_two_members_on_one_host(bench):
    job = bench.submit(2, hosts=2)
    bench.ok(c.AssignGang(1, (("large", "large-1", ((1, 0, 1), (1, 1, 1))),), bench.now))
    assert not job.running


def test_too_few_hosts_are_named_and_block_nothing(bench):
    job, behind = bench.submit(3, hosts=3), bench.submit(10)
    assert why(bench, job) == "No host can ever run job 1: it needs 3 hosts, and only 2 can run it."
    bench.dispatch()
    assert len(behind.running) == 10


def test_room_is_kept_on_each_host_and_no_more(bench):
    bench.submit(1, on_host="small")
    bench.dispatch()
    job = bench.submit(2, hosts=2, cpus=2)
    assert why(bench, job).startswith("Job 2 waits for 2 CPUs on each of 2 hosts, now held by job 1")
    bench.submit(20)
    assert [host for host, _ in bench.dispatch()] == ["large"] * 6
    bench.finish((1, 0, 1), host="small")
    bench.dispatch()
    assert len(job.running) == 2


def test_it_preempts_on_the_host_that_is_missing(bench):
    bench.submit(2, on_host="small")
    bench.dispatch()
    bench.submit(2, hosts=2, priority=5, preempt=True)
    assert bench.dispatch() == []
    assert len(preempted(bench)) == 1


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"hosts": -1}, "1 to 256"),
        ({"hosts": 257, "count": 257}, "1 to 256"),
        ({"hosts": 2}, "a multiple of hosts"),
        ({"hosts": 2, "count": 4, "gang": 4}, "none beside hosts"),
        ({"hosts": 2, "count": 2, "on_host": "large"}, "use a group or labels"),
    ],
)
def test_what_cannot_work_is_refused(fields, message):
    assert message in spec_problem(JobSpec(kind="command", argv=("true",), **fields)).message
