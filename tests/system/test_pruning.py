"""`--prune` and `prune` on real clusters."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import depalma
from depalma import Client, LocalCluster, TaskPruned

pytestmark = pytest.mark.long
Ctl = Callable[..., Any]

#: A trial of three steps, which stays at its first one until a file named after its loss exists.
TRIAL = """
trap 'echo saved > ckpt/state; exit 0' TERM
mkdir -p ckpt; echo early > log
echo "step=500 loss=$1" >&3
until [ -e "$2/$1" ]; do sleep 0.1; done
echo "step=1000 loss=$1" >&3; echo "step=1500 loss=$1" >&3
echo "$1" > model
"""


def test_a_new_leader_prunes_by_the_values_that_the_old_one_has_seen(
    fresh_cluster: Callable[..., LocalCluster], wait_until: Any, tmp_path: Path
) -> None:
    cluster = fresh_cluster(masters=3, agents=1)
    with cluster.client() as client:
        # The first trial shows the length. The second sets the mark, which the third misses only because of it.
        (tmp_path / "5").touch()
        script = f'set -- $(echo 5 1 3 nan 0 | cut -d" " -f$((DEPALMA_TASK_INDEX + 1))) {tmp_path}\n{TRIAL}'
        sweep = client.command(
            ["bash", "-c", script], array=5, max_running=1, prune="loss", retries=2, checkpoint="ckpt",
            outputs=["model", "log"],
        )  # fmt: skip
        each = client.command(["true"], array=5, after_each=[sweep])
        merge = client.command(
            ["bash", "-c", "for trial in *; do cat $trial/model || exit; done"], inputs=[f"job:{sweep.id}"]
        )
        wait_until(lambda: sweep.tasks()[1].progress)
        cluster.kill(cluster.leader())
        (tmp_path / "1").touch()
        (tmp_path / "0").touch()
        ends = ["succeeded", "succeeded", "pruned", "pruned", "succeeded"]
        for job in (sweep, each):
            assert [task.state for task in job.wait(120).tasks()] == ends
            assert (job.state, job.exit_code, job.view().tasks.pruned) == ("succeeded", 0, 2)
        assert merge.wait(60).logs(0).split() == ["5", "1", "0"]
        pruned = sweep.tasks()[2]
        assert (pruned.attempt, pruned.progress.values) == (1, {"step": 500, "loss": 3})
        assert [row["index"] for row in client.compare(sweep, sort="loss")] == [4, 1, 0, 2, 3]
        reader = client.command(["cat", "log", "ckpt/state"], inputs=[f"job:{pruned.id}"])
        assert reader.wait(60).logs(0).split() == ["early", "saved"]


def test_a_pruned_function_is_warned_and_does_not_end_the_results(client: Client, tmp_path: Path) -> None:
    def trial(loss: int) -> int:
        depalma.should_stop()  # A task that has asked gets time to save.
        depalma.report(progress=0.1, accuracy=-loss)
        while loss == 2 and not depalma.should_stop():
            time.sleep(0.05)
        (tmp_path / str(loss)).touch()
        return loss

    job = client.map(trial, [1, 2, 0], prune="-accuracy", max_running=1)
    first, second, third = job.results(120)
    assert (first, type(second), third) == (1, TaskPruned, 0)
    assert (tmp_path / "2").exists()
    assert type(job[1].exception(60)) is TaskPruned
    with pytest.raises(TaskPruned, match="best third"):
        next(task for task in job.as_completed() if task.state == "pruned").result()


def test_a_call_that_needs_a_pruned_one_raises_the_same(client: Client, wait_until: Any) -> None:
    trial = client.submit(time.sleep, 300)
    wait_until(lambda: client.prune_tasks(f"{trial.job_id}.{trial.index}"))
    needy = client.submit(str, trial)
    for future in (trial, needy):
        with pytest.raises(TaskPruned):
            future.result(60)


def test_a_name_that_is_never_reported_fails_the_job(ctl: Ctl, client: Client) -> None:
    line = "echo loss=1 >&3; sleep {}"
    assert "reported: loss" in ctl("map", "--wait", "--prune", "los", line, ":::", "0", "300", code=1).stderr
    assert [task.state for task in client.job("last").tasks()] == ["failed", "cancelled"]
    assert "has failed: task" in ctl("why", "last").stdout


def test_the_command_line_prunes_and_shows_it(ctl: Ctl, client: Client, wait_until: Any) -> None:
    line = "echo acc={} >&3; test {} = 1 || sleep 300"
    job = client.job(int(ctl("map", "--prune", "-acc", line, ":::", "1", "9").stdout))
    wait_until(lambda: job.tasks()[0].state == "succeeded" and job.tasks()[1].progress)
    answer = json.loads(ctl("prune", f"{job.id}.0", f"{job.id}.1", "-o", "json").stdout)
    assert answer == {"pruned": [f"{job.id}.1"], "not_running": [f"{job.id}.0"]}
    waited = ctl("wait", str(job.id))
    assert "1 succeeded, 1 pruned" in waited.stdout + waited.stderr
    assert "2/2 (1 pruned)" in ctl("jobs", "--all").stdout
    rows = ctl("show", str(job.id), "--sort", "-acc").stdout.splitlines()[-2:]
    assert [row.split()[1] for row in rows] == ["succeeded", "pruned"]
    assert "pruned by" in ctl("why", f"{job.id}.1").stdout
    assert "single tasks" in ctl("prune", str(job.id), code=2).stderr


def test_optuna_prunes_in_the_example(environment: dict[str, str], client: Client, tmp_path: Path) -> None:
    pytest.importorskip("optuna")
    example = Path(__file__).parents[2] / "examples/optuna_search.py"
    done = subprocess.run(
        [sys.executable, example], env=environment, cwd=tmp_path, capture_output=True, text=True, timeout=240
    )
    assert done.returncode == 0, done.stderr
    pruned = sum(job.tasks.pruned for job in client.jobs(all=True) if job.name.startswith("trial-"))
    assert pruned > 0
    assert f"{pruned} of 12 were pruned" in done.stdout


def test_optuna_as_a_job_repeats_no_trial_after_a_drain(
    fresh_cluster: Callable[..., LocalCluster], wait_until: Any
) -> None:
    pytest.importorskip("optuna")
    example = Path(__file__).parents[2] / "examples/optuna_search.py"
    with fresh_cluster(masters=1, agents=2).client() as client:
        words = [sys.executable, str(example), "--trials", "6", "--at-once", "2", "--pause", "0.05"]
        search = client.command(words, checkpoint="study")
        wait_until(lambda: client.jobs(name="trial-3"))
        client.drain_host(search.tasks()[0].host, deadline_s=0)
        assert search.wait(240).state == "succeeded", search.logs(0, stream="stderr")
        assert search.tasks()[0].attempt == 2
        trials = [client.job(job).view() for job in search.view().children]
        assert [(job.name, job.parent) for job in trials] == [(f"trial-{at}", f"{search.id}.0") for at in range(6)]
        assert {job.state for job in trials} == {"succeeded"}
        assert f"{sum(job.tasks.pruned for job in trials)} of 6 were pruned" in search.logs(0)
