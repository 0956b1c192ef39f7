"""`JOB.best:loss` on real clusters."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, LocalCluster, Rejected
from tests.system.one_master import small_cluster

__all__ = ["small_cluster"]
pytestmark = pytest.mark.long
Ctl = Callable[..., Any]
TRIAL = "echo {} > model; mkdir -p ckpt; echo {} > ckpt/state; echo trial {}; echo loss={} val/acc={} >&3"


def test_the_best_task_stands_wherever_a_task_does(ctl: Ctl, client: Client, tmp_path: Path) -> None:
    options = "--name", "sweep", "--output", "model", "--checkpoint", "ckpt"
    sweep = client.job(int(ctl("map", *options, f"sleep 0.3; {TRIAL}", ":::", "3", "1", "nan", "5").stdout))
    inputs = ["job:sweep.best:loss=low", f"job:{sweep.id}.best:-val/acc=high", "job:sweep=all"]
    reader = client.command(
        ["bash", "-c", "cat low/model high/model ckpt/state; ls all | wc -l"], inputs=inputs,
        checkpoint="ckpt=job:sweep.best:-loss",
    )  # fmt: skip
    ctl("data", "add", "model", "job:sweep.best:loss")
    assert (client.get_data("model", tmp_path / "data") / "model").read_text() == "1\n"
    assert reader.wait(60).logs(0).split() == ["1", "5", "5", "4"]
    assert f"task {sweep.id}.1 (the best by loss, with its output files)" in ctl("show", str(reader.id)).stdout
    assert ctl("logs", "sweep.best:-max:val/acc").stdout == "trial 5\n"
    assert json.loads(ctl("show", "sweep.best:loss", "-o", "json").stdout)["index"] == sweep.best("loss").index == 1
    ctl("result", "sweep.best:loss", "--output", str(tmp_path / "best"))
    assert (tmp_path / "best/model").read_text() == "1\n"
    copy = client.job(int(ctl("submit", "--like", str(reader.id)).stdout))
    assert copy.wait(60).logs(0) == reader.logs(0)

    for line in ("logs sweep.best{}", "submit --input job:sweep.best{} -- true"):
        assert "has no --prune" in ctl(*line.format("").split(), code=5).stderr
        assert "reported: loss, val/acc" in ctl(*line.format(":los").split(), code=3).stderr
    with pytest.raises(Rejected, match="reported: loss"):
        sweep.best("index")


def test_a_graph_reuses_the_step_after_a_sweep_until_another_trial_is_best(
    ctl: Ctl, client: Client, tmp_path: Path
) -> None:
    def submit(*losses: str, name: str = "", flag: str = "--wait", code: int = 0) -> Any:
        steps = {
            "search": {"command": TRIAL, "arguments": losses, "prune": "loss"},
            "final": {"command": "cat model", "input": f"job:search.best{name}"},
        }
        (tmp_path / "graph.yaml").write_text(json.dumps({"reuse": True, "jobs": steps}))
        return ctl("submit", flag, "-f", str(tmp_path / "graph.yaml"), code=code)

    def final() -> tuple[str, bool]:
        job = client.job(max(job.id for job in client.jobs(all=True) if job.name.endswith("final")))
        return job.logs(0), bool(job.tasks()[0].host)

    submit("2", "3")
    assert final() == ("2\n", True)
    assert submit("3", "2", flag="--dry-run").stdout.count("reused from") == 2
    submit("4", "3", "2")
    assert final() == ("2\n", False)
    submit("2", "1")
    assert final() == ("1\n", True)
    assert "reported: loss, val/acc" in submit("2", "1", name=":los", code=1).stderr


def test_a_new_leader_chooses_among_the_trials_that_were_not_pruned(
    fresh_cluster: Callable[..., LocalCluster], wait_until: Any
) -> None:
    cluster = fresh_cluster(masters=3, agents=1)
    with cluster.client() as client:
        line = "echo {} > model; echo loss={} >&3; test {} != 1 || sleep 300"
        sweep = client.command(["bash", "-c", line], arguments=["3", "2", "1"], outputs=["model"], max_running=1)
        reader = client.command(["cat", "model"], inputs=[f"job:{sweep.id}.best:loss"])
        wait_until(lambda: sweep.tasks()[2].progress)
        cluster.kill(cluster.leader())
        client.prune_tasks(f"{sweep.id}.2")
        assert reader.wait(120).logs(0) == "2\n"
