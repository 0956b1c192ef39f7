"""Slots, GPUs, ends and causes agree with each other while hosts drain, lag behind the code log or are lost."""

from __future__ import annotations

import pytest

from depalma.master.history.database import HistoryRows
from depalma.master.history.recorder import HistoryRecorder
from depalma.master.state import commands as c
from depalma.master.state.queries.gpus import statuses
from depalma.master.state.queries.slots import slots_and_use
from depalma.master.state.queries.views import job_view
from tests.unit.state.kind_examples import ACCEPTED, digest


def drain(bench):
    bench.ok(c.DrainHost("", "h1", None, bench.tick()))


def lag(bench):
    bench.ok(ACCEPTED[c.AddCode](bench))
    bench.ok(c.FailCode("h1", "h1-1", 1, "the secret command has failed", bench.tick()))


@pytest.mark.parametrize("close", [drain, lag])
def test_a_host_that_takes_no_work_has_only_the_slots_that_are_in_use(bench, close):
    bench.host(slots=4)
    bench.submit(3)
    bench.dispatch()
    assert slots_and_use(bench.state) == (4, 3)
    close(bench)
    assert slots_and_use(bench.state) == (3, 3)


def test_a_part_of_a_slot_in_use_never_exceeds_the_slots(bench):
    bench.host()
    bench.submit(cpus=0.5)
    bench.dispatch()
    drain(bench)
    assert slots_and_use(bench.state) == (1, 0.5)


def test_the_gpu_of_a_lagging_host_is_not_free_and_its_job_waits_for_the_code(bench):
    host = bench.host(gpus=1)
    lag(bench)
    bench.host("h2")
    bench.ok(c.AckCode("h2", "h2-1", 1, digest(bench), "sig", bench.tick()))
    with_gpu, plain = bench.submit(gpus=1), bench.submit()

    (gpu,) = statuses(bench.state, host)
    reason = job_view(bench.state, with_gpu).reason
    assert (gpu.state, gpu.reason) == ("away", "the host is behind the code log")
    assert reason.startswith("waits for a host: h1: has code index 0, the job needs 1; it is stuck at entry 1")
    assert job_view(bench.state, plain).reason == ""

    bench.ok(c.AckCode("h1", "h1-1", 1, digest(bench), "sig", bench.tick()))
    assert (next(statuses(bench.state, host)).state, job_view(bench.state, with_gpu).reason) == ("free", "")


def test_a_job_waits_for_a_host_and_not_for_room_while_none_takes_it(bench):
    bench.host()
    job = bench.submit(3)
    bench.dispatch()
    assert job_view(bench.state, job).reason == ""
    drain(bench)
    assert job_view(bench.state, job).reason.startswith("waits for a host: h1 is draining")
    bench.lose()
    assert job_view(bench.state, job).reason.startswith("waits for a host: h1 is lost")


def test_the_history_counts_a_lost_task_as_finished_and_as_failed(bench):
    bench.host()
    recorder = HistoryRecorder(bench.state, HistoryRows(), bench.now)
    job = bench.submit(2, restartable=False)
    bench.assign((job.id, 0, 1), (job.id, 1, 1))
    bench.start((job.id, 0, 1), (job.id, 1, 1))
    bench.finish((job.id, 0, 1))
    bench.lose()

    recorder.read_events()
    recorder.sample(bench.now, current=True)

    assert (job.counts().succeeded, job.counts().lost) == (1, 1)
    assert recorder.rows.samples[0][-2:] == (2, 1)
