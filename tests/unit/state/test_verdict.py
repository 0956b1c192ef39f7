"""The one line that says why a job waits."""

import pytest

from depalma.master.scheduler.dispatcher import HostOffer
from depalma.master.scheduler.forecast import Forecaster
from depalma.master.state import commands as c
from depalma.master.state.queries.verdict import verdict_of
from depalma.master.state.queries.views import job_view
from depalma.master.state.steps import at_once
from depalma.model import Dependency, Load
from depalma.model.output.progress import TaskSample


@pytest.fixture(autouse=True)
def hosts(bench):
    bench.host("h1", slots=1)
    bench.host("h2", slots=4, gpus=1, labels={"disk": "hdd"})


def verdict(bench, job, **withheld):
    return at_once(verdict_of(bench.state, job, withheld))


@pytest.mark.parametrize(
    ("spec", "cause"),
    [
        ({"cpus": 6}, "it needs 6 CPUs, but the nearest host, h2, offers 4 CPUs"),
        ({"cpus": 2, "on_host": "h1"}, "it needs 2 CPUs, but the nearest host, h1, offers 1 CPU"),
        ({"memory_bytes": 900 << 30}, "it needs 900 GiB of memory, but the nearest host, h1, has 8 GiB of memory"),
        ({"gpus": 1, "labels": ("disk=ssd",)}, "it needs the label disk=ssd, but the nearest host, h2, has disk=hdd"),
        ({"group": "big"}, "no host is in group big"),
        ({"count": 6, "gang": 6}, "6 tasks must start together, and all hosts have room for 5"),
    ],
)
def test_what_no_host_can_run_is_named(bench, spec, cause):
    assert verdict(bench, bench.submit(**spec)).line == f"No host can ever run job 1: {cause}."


def test_a_host_that_is_added_counts_even_while_it_is_away(bench):
    job = bench.submit(cpus=6)
    assert job_view(bench.state, job).never_starts
    bench.host("h3", slots=8)
    bench.lose("h3")
    assert verdict(bench, job).line == "Job 1 waits for a host: h3 is lost (silent)."


def test_only_the_job_that_holds_the_gpu_is_in_the_way(bench):
    bench.submit(gpus=9)
    bench.submit(gpus=1, user="ann")
    bench.submit(4)
    bench.dispatch()
    assert verdict(bench, bench.submit(gpus=1)) == ("Job 4 waits for 1 GPU, now held by job 2 (ann).", (2,))


def test_a_quota_names_the_jobs_under_it(bench):
    bench.ok(c.SetQuota("", "user", "ann", {"slots": 1}, bench.tick()))
    bench.submit(user="ann")
    bench.submit(user="bob")
    bench.dispatch()
    assert verdict(bench, bench.submit(user="ann")).in_the_way == (1,)
    never = "Job 4 can never start: it needs 2 CPUs, and the quota of user ann is 1 CPU."
    assert verdict(bench, bench.submit(user="ann", cpus=2)).line == never


def test_a_job_with_no_chance_does_not_spoil_the_forecast(bench):
    bench.submit(cpus=9)
    bench.submit(5, timeout_s=60)
    bench.dispatch()
    job = bench.submit()
    offers = {name: HostOffer(host.incarnation, host.slots, 0, Load()) for name, host in bench.state.hosts.items()}
    assert Forecaster(bench.state, offers, {}, bench.now).start(job).at == pytest.approx(bench.now + 60, abs=5)


def test_other_causes(bench):
    assert verdict(bench, bench.submit(hold=True)).line == "Job 1 is held until it is released."
    assert verdict(bench, bench.submit(after=(Dependency(1),))).line == "Job 2 waits for job 1 to succeed."
    assert verdict(bench, bench.submit(gpus=1), h2="it is busy").line == "Job 3 waits for a host: h2: it is busy."
    assert verdict(bench, bench.submit(on_host="h1")).line == "Job 4 can start now."
    assert verdict(bench, bench.submit(gpus=1)).line == "Job 5 waits for its turn behind job 3."


def test_the_end_of_a_job_counts_its_waiting_tasks(bench):
    job = bench.submit(5, max_running=2)
    bench.dispatch()
    bench.state.samples[1] = {task: TaskSample(1, task, 1, 1000, (("progress", 0.5),), 1100) for task in (0, 1)}
    progress = job_view(bench.state, job).progress
    assert (progress.fraction, progress.ends_at) == (0.2, 1300)
