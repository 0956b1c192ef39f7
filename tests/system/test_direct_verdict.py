"""A job with `durable=False` ends as its program says that its calls have ended, and as cancelled without that word."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from depalma import Client, DepalmaError, LocalCluster
from tests.system.one_master import cluster_of_two_hosts  # noqa: F401

WAIT_S = 60


def ending(client: Client, job: int) -> tuple[str, int, int, int]:
    view = client.job(job).wait(WAIT_S).view()
    return view.state, view.calls.succeeded, view.calls.failed, view.calls.cancelled


def python(cluster: LocalCluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    variables = {"DEPALMA_MASTERS": ",".join(cluster.masters), "DEPALMA_TOKEN_FILE": cluster.token_file}
    argv = [sys.executable, *arguments]
    return subprocess.run(argv, env=os.environ | variables, capture_output=True, text=True, timeout=WAIT_S, check=False)


def test_calls_that_succeed_on_a_retry_leave_a_job_that_has_succeeded(client: Client, tmp_path: Path) -> None:
    def flaky(flag: Path) -> None:
        if not flag.exists():
            flag.touch()
            os._exit(1) if flag.name == "crash" else 1 / 0

    calls = client.map(flaky, [tmp_path / "crash", tmp_path / "raise"], durable=False, retries=1).wait(WAIT_S)
    assert ending(client, calls.id) == ("succeeded", 2, 0, 0)
    view = client.job(calls.id).view()
    assert (view.reason, view.cause) == ("", "")
    assert list(client.map(abs, [-1], after=client.job(calls.id)).results(WAIT_S)) == [1]


def test_a_call_that_prints_much_is_counted_before_the_job_is_closed(client: Client) -> None:
    calls = client.map(lambda size: sys.stdout.write("x" * size), [50_000], durable=False, echo=True).wait(WAIT_S)
    assert ending(client, calls.id) == ("succeeded", 1, 0, 0)


def test_a_cancelled_future_and_its_dependent_count_as_cancelled(client: Client) -> None:
    with client.executor(durable=False) as executor:
        executor.submit(abs, 1).result(WAIT_S)
        endless = executor.submit(time.sleep, 600)
        executor.submit(str, endless)
        endless.cancel()
    assert ending(client, executor.job_id) == ("cancelled", 1, 0, 2)


def test_closing_the_client_with_pending_calls_cancels_the_job(cluster: LocalCluster, client: Client) -> None:
    with cluster.client() as other:
        job = other.map(time.sleep, [600], durable=False).id
    assert ending(client, job) == ("cancelled", 0, 0, 1)


def test_a_program_goes_on_with_a_new_job_after_another_has_closed_its_own(client: Client) -> None:
    with client.executor(durable=False) as executor:
        executor.submit(abs, 1).result(WAIT_S)
        first = executor.job_id
        client.job(first).close()
        assert ending(client, first)[0] == "cancelled"
        assert executor.submit(abs, -2).result(WAIT_S) == 2
    assert ending(client, executor.job_id) == ("succeeded", 2, 0, 0)


def test_a_cancelled_job_fails_its_calls_without_a_warning(cluster: LocalCluster) -> None:
    program = """
import depalma
client = depalma.Client()
executor = client.executor(durable=False)
executor.submit(abs, 1).result()
client.cancel(executor.job_id)
client.job(executor.job_id).wait()
executor.submit(abs, 1).add_done_callback(lambda late: print(type(late.exception()).__name__))
"""
    answer = python(cluster, "-c", program)
    assert (answer.stdout, answer.stderr) == ("JobCancelled\n", "")


def test_a_program_that_runs_off_its_end_leaves_jobs_that_have_succeeded(cluster: LocalCluster, client: Client) -> None:
    program = """
import depalma
depalma.Client().map(abs, range(3), durable=False)
executor = depalma.Executor(durable=False)
executor.submit(abs, 1)
"""
    assert python(cluster, "-c", program).stderr == ""
    assert [ending(client, job.id)[0] for job in client.jobs(limit=2)] == ["succeeded"] * 2


def test_the_results_of_pilots_are_refused(cluster: LocalCluster, client: Client) -> None:
    job = client.job(client.map(abs, [1], durable=False).wait(WAIT_S).id).wait(WAIT_S)
    assert job.logs() == ""
    readers = [list, lambda job: job[0], lambda job: next(job.results()), lambda job: next(job.as_completed())]
    for read in (*readers, lambda job: client.map(str, job), lambda job: client.submit(str, job).result(WAIT_S)):
        with pytest.raises(DepalmaError, match="durable=False"):
            read(job)
    answer = python(cluster, "-m", "depalma.ctl", "result", str(job.id))
    assert (answer.stdout, "durable=False" in answer.stderr) == ("", True)
