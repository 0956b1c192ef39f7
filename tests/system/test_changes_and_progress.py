"""Changing and repeating jobs, and what tasks report, on a real cluster."""

from __future__ import annotations

import os
import sys
import time
from functools import partial

import pytest

import depalma
from depalma import Client

GATE = "until [ -e {} ]; do sleep 0.05; done"


def values_of(job):
    progress = job.view().progress
    return progress.values if progress else {}


def test_failures_run_again_with_more_memory_on_the_same_agent(client, ctl, value):
    job = client.command([sys.executable, "-c", "x = b'x' * (80 << 20)"], memory="30M", on_host="h1")
    assert job.wait(60).tasks()[0].error_code == "memory_limit"
    assert ctl("retry", str(job.id), "--memory", "400M").stderr == f"job {job.id} retried\n"
    assert client.job(job.id).wait(60).state == "succeeded"
    assert value("show", str(job.id))["asked"]["memory_bytes"] == 400 << 20


def test_a_job_that_is_too_large_is_told_so_and_runs_once_it_is_changed(client, ctl, caplog):
    job = client.command(["sh", "-c", "echo $DEPALMA_CPUS $A"], cpus=64, env={"A": "kept"}, inputs=[f"{__file__}=a.py"])
    assert job.view().asked.inputs == ("a.py",)
    verdict = f"No host can ever run job {job.id}: it needs 64 CPUs, but the nearest host, h1, offers 2 CPUs."
    assert verdict in caplog.text
    assert ctl("why", str(job.id)).stdout.splitlines()[0] == job.why() == verdict
    ctl("set", str(job.id), "--cpus", "2")
    assert job.wait(60).logs() == "2 kept\n"
    assert client.submit_like(job, cpus=1).wait(60).logs() == "1 kept\n"


def test_a_call_whose_data_is_gone_fails_once_and_cannot_be_copied(cluster, client, wait_until):
    def lose(data):
        files = [file for file in cluster.directory.glob("m*/blobs/**/*") if file.is_file()]
        copies = [file for file in files if data in file.read_bytes()]
        for file in copies if len(copies) == len(cluster.masters) else ():
            file.unlink()
        return len(copies) == len(cluster.masters)

    used, unused = os.urandom(300_000), os.urandom(300_000)
    succeeded = client.map(len, [client.put(used)]).wait(60)
    cancelled = client.map(len, [client.put(unused)], hold=True, retries=3)
    cancelled.cancel()
    for data in (used, unused):
        wait_until(partial(lose, data))

    client.retry(cancelled.id)
    cancelled.release()

    (task,) = client.job(cancelled.id).wait(60).tasks()
    assert (task.state, task.attempt) == ("failed", 1)
    assert task.error.startswith("the cluster has lost the code or data that the task was sent with")
    with pytest.raises(depalma.Rejected, match="cannot be copied: the data that its calls were sent with was deleted"):
        client.submit_like(succeeded)


def test_a_schedule_whose_jobs_are_too_large_is_told_so(ctl):
    said = ctl("cron", "add", "large", "0 3 29 2 *", "--cpus", "64", "--", "true").stderr
    ctl("cron", "rm", "large")
    assert "No host can ever run the jobs of this schedule: it needs 64 CPUs" in said


@pytest.mark.parametrize("size_mib", [3, 9])
def test_large_inputs_are_named(client, tmp_path, size_mib):
    (tmp_path / "weights").write_bytes(os.urandom(size_mib << 20))
    job = client.command(["true"], inputs=[f"{tmp_path}/weights=first", f"{tmp_path}/weights=second"])
    assert job.wait(60).view().asked.inputs == ("first", "second")


def test_logs_does_not_advise_waiting_for_a_task_that_will_never_start(client, ctl):
    job = client.command(["true"], cpus=64)
    job.cancel()
    for words in ([str(job.id)], ["-f", str(job.id)]):
        assert ctl("logs", *words).stderr == f"task {job.id}.0 never started (cancelled)\n"


def test_a_cancelled_map_runs_again_with_changes(client, wait_until):
    def work(index):
        while index and os.environ["DEPALMA_CPUS"] == "1":
            time.sleep(0.05)
        return os.environ["DEPALMA_CPUS"]

    job = client.map(work, range(9), max_running=2)
    wait_until(lambda: job.tasks("succeeded") and job.tasks("running"))
    job.cancel()
    job.wait(60)
    assert job.retry(cpus=2)
    assert list(job.results(timeout=60)) == ["1"] + ["2"] * 8


@pytest.mark.parametrize("isolate", [False, True])
def test_the_tasks_of_a_sweep_keep_their_own_values_and_curves(client, isolate):
    def train(rate):
        for step in range(1, 1001 if rate else 1):
            depalma.report(progress=step / 1000, loss=rate / step)

    job = client.map(train, [3, 0, 1, float("nan"), 2], max_running=1, on_host="h1", isolate=isolate).wait(60)
    ranked = [(task.index, task.progress.values["loss"]) for task in job.reports(sort="loss")]
    assert ranked == [(2, 0.001), (4, 0.002), (0, 0.003), (3, None)]
    curve = job.curves(0).tasks[0].curves["loss"]
    assert 100 < len(curve) <= 256
    assert (curve[0][1], curve[-1][1]) == (3, 0.003)


def test_a_function_that_is_killed_at_a_new_time_limit_keeps_its_values(client, wait_until, capsys):
    def work(_):
        for step in range(100_000):
            depalma.report(progress=0.5 + step / 1e6, answer=42)
            time.sleep(0.02)

    job = client.map(work, [0])
    view = wait_until(job.view, lambda view: view.uses and view.progress and view.progress.ends_at)
    assert view.progress.ends_at > time.time() + 1000
    assert view.uses.memory_bytes > 1 << 20
    assert job.curves().tasks[0].cpus
    client.set_jobs(job, timeout_s=0.5)
    depalma.progress(job, timeout=60)
    assert "[##########..........]" in capsys.readouterr().err.splitlines()[-1]
    assert (job.view().state, values_of(job)["answer"]) == ("timed_out", 42)


def test_a_users_command_reports_on_the_descriptor_and_from_python(cluster, client):
    python = f"{sys.executable} -c 'import depalma; depalma.report(c=3)' 3>&-"
    line = f"echo a=1 nonsense >&$DEPALMA_REPORT_FD; echo b=2 > /dev/fd/3; {python}"
    with Client(cluster.masters, token=client.add_user("ann").token, ca=cluster.ca or None) as ann:
        job = ann.command(["sh", "-c", line], memory="1G").wait(60)
        assert (values_of(job), job.logs(stream="both")) == ({"a": 1, "b": 2, "c": 3}, "")


def test_limits_and_reports_outlive_the_leader_and_the_agent(fresh_cluster, tmp_path, wait_until):
    cluster = fresh_cluster(masters=3, agents=1, slots=3)
    with cluster.client() as client:
        start = partial(client.command, cwd=tmp_path, survive_s=600)
        line = f"echo a=1 >&3; {GATE.format('go')}; echo b=2 >&3; touch told; {GATE.format('end')}"
        extended = start(["sh", "-c", line], timeout_s=6)
        wait_until(lambda: extended.view().tasks.running)
        client.set_jobs(extended, timeout_s=600)
        shortened = start(["sleep", "600"])
        wait_until(lambda: values_of(extended) and shortened.tasks("running"))

        cluster.kill("h1")
        client.set_jobs(shortened, timeout_s=7)  # no agent hears this from the leader that took it
        cluster.kill(cluster.leader())
        (tmp_path / "go").touch()
        wait_until((tmp_path / "told").exists)
        cluster.restart("h1", wait_s=0)

        assert [(task.state, task.attempt) for task in shortened.wait(60).tasks()] == [("timed_out", 1)]
        wait_until(lambda: values_of(extended) == {"a": 1, "b": 2})
        assert 0 < extended.view().time_left_s < 594
        (tmp_path / "end").touch()
        assert [(task.state, task.attempt) for task in extended.wait(60).tasks()] == [("succeeded", 1)]
        cluster.kill("h1")
        assert (values_of(extended), extended.curves().missing) == ({"a": 1, "b": 2}, ["h1"])
