"""Sweeps can be compared after their jobs are archived, and after their host and their leader are gone."""

from __future__ import annotations

import csv
import io
import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import depalma
from depalma import LocalCluster
from depalma.client.jobs import ranking
from tests.system.test_jobs_archived import ask, ctl
from tests.system.tmux import Terminal

TRAIN = (
    ": --lr {1} --note {2}; for s in $(seq 200); do echo step=$s loss=$((300 - s)); done >&3; "
    "echo step=201 loss={1} >&3; test {1} != 0"
)


def test_two_sweeps_are_compared_without_their_host_and_their_leader(
    fresh_cluster: Callable[..., LocalCluster],
    wait_until: Callable[..., Any],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    cluster = fresh_cluster(masters=3, agents=1, settings={"history_jobs": 2, "api_tls": "on"})
    with cluster.client() as client:
        ctl(cluster, "map", "--name", "a", TRAIN, ":::", "0.5", "0", "0.125", ":::", "=1+1")
        ctl(cluster, "map", "--name", "b", TRAIN, ":::", "0.25", ":::", "007")
        for job in (1, 2):
            client.job(job).wait(60)
        # Scripts find the table of one job at the end, and read its columns by their place.
        for options, headings in (
            ((), "TASK STATE HOST TIME PROGRESS STEP LOSS REASON"),
            (("--report", "progress", "-o", "wide"), "TASK STATE HOST ARGUMENT PROGRESS STEP LOSS"),
            (("--sort", "loss"), "TASK STATE ARGUMENT PROGRESS LOSS STEP"),
        ):
            assert ctl(cluster, "show", "a", *options).splitlines()[-4].split() == headings.split()
        access = {"DEPALMA_MASTERS": ",".join(cluster.masters), "DEPALMA_TOKEN_FILE": cluster.token_file}
        with closing(Terminal({**os.environ, **access, "DEPALMA_CA": cluster.ca}, tmp_path, wait_until)) as terminal:
            shown = terminal.run("show a")
        assert shown.index(" LR ") < shown.rindex("task 1.1"), "the results come before the failures"
        rows = client.compare("a", "b", sort="loss")
        assert [(row["task"], row["lr"], row["caveat"]) for row in rows] == [
            ("1.2", 0.125, ""), ("2.0", 0.25, ""), ("1.0", 0.5, ""), ("1.1", 0, "failed"),
        ]  # fmt: skip

        def has_curve(master: str) -> bool:
            return bool(ask(cluster, master, "/v1/jobs/1/curves?tasks=2&consistency=stale")["tasks"][0]["lines"])

        leader = cluster.leader()
        wait_until(lambda: all(map(has_curve, {"m1", "m2", "m3"} - {leader})), timeout_s=60)
        for _ in range(2):
            client.command(["true"]).wait(60)
        wait_until(lambda: client.job(1).view().archived, timeout_s=90)
        cluster.kill("h1")
        cluster.kill(leader)

        assert client.compare("a", "b", sort="loss") == rows
        monkeypatch.setattr(ranking, "MAX_RANKED_ROWS", 3)
        assert client.compare(1, 2, sort="loss") == rows, "several pages give the same"
        curve = client.job(1).curves(2).tasks[0].lines[0].curves["loss"]
        assert len(curve) <= 96
        assert [(point.step, point.value) for point in (curve[0], curve[-1])] == [(1, 299), (201, 0.125)]

    table = ctl(cluster, "show", "a", "b", "--sort", "loss").splitlines()
    assert table[1].split()[:5] == ["1.2", "a", "succeeded", "0.125", "=1+1"]
    sheet = list(
        csv.DictReader(io.StringIO(ctl(cluster, "show", "1-2", "--sort", "loss", "-o", "csv-de")[1:]), delimiter=";")
    )
    assert list(sheet[0]) == list(rows[0])
    assert [(row["lr"], row["note"]) for row in sheet[:2]] == [("0,125", "'=1+1"), ("0,25", "'007")]
    assert ctl(cluster, "jobs", "--sort", "-loss").splitlines()[1].split()[:5] == ["1", "a", "1.0", "succeeded", "0.5"]
    assert "leave out --sort" in ctl(cluster, "jobs", "--sort", "loss", "--do", "rm", code=2)


#: The task `moved` has its best value in its first attempt, after its checkpoint. The task `retried` has it in an
#: attempt that fails.
BEST = """
mkdir -p ckpt
case $1.$DEPALMA_ATTEMPT in
moved.1) echo 'step=1, loss=0.125, "Val Acc"=0.9' >&3; echo 1 > ckpt/step; exit 75;;
retried.1) echo 'step=1 loss=0.25' >&3; exit 1;;
stayed.1) echo 'step=1 loss=0.375 acc=93.5%' >&3; echo 'step=2 loss=0.5' >&3;;
*) echo 'step=2 loss=0.75' >&3; until [ -e "$2" ]; do sleep 0.1; done;;
esac
"""


@pytest.mark.long
def test_the_best_value_outlasts_attempts_the_leader_and_the_state(
    fresh_cluster: Callable[..., LocalCluster], wait_until: Callable[..., Any], tmp_path: Path
) -> None:
    cluster = fresh_cluster(masters=3, agents=1, slots=3, settings={"history_jobs": 1})
    (tmp_path / "train.sh").write_text(BEST)
    options = "--retries", "1", "--checkpoint", "ckpt", "--checkpoint-exit-code", "75"
    ctl(cluster, "map", *options, f"sh {tmp_path}/train.sh {{}} {tmp_path}/go", ":::", "stayed", "retried", "moved")
    expected = [("1.2", 0.125, 0.75), ("1.1", 0.25, 0.75), ("1.0", 0.375, 0.5)]
    with cluster.client() as client:

        def best() -> list[tuple[str, float, float]]:
            return [(row["task"], row.get("min:loss"), row.get("loss")) for row in client.compare(1, sort="min:loss")]

        wait_until(lambda: best() == expected, timeout_s=60)
        cluster.kill(cluster.leader())
        wait_until(lambda: best() == expected, timeout_s=60)
        (tmp_path / "go").touch()
        client.job(1).wait(60)
        assert best() == expected
        assert "task 1.0: the reported value `acc=93.5%` cannot be read" in client.job(1).view().warnings[0]
        for _ in range(2):
            client.command(["true"]).wait(60)
        wait_until(lambda: client.job(1).view().archived, timeout_s=90)
        assert best() == expected
    header, first, *_ = ctl(cluster, "show", "1", "--sort", "min:loss").splitlines()
    assert header.split()[4:6] == ["MIN:LOSS", "STEP"]
    assert first.partition("100%")[2].split()[0] == "0.125"
    assert " 0.9 " in ctl(cluster, "jobs", "--sort", "-max:Val Acc").splitlines()[1]


@pytest.mark.long
def test_a_score_for_each_of_a_thousand_classes_is_kept(
    fresh_cluster: Callable[..., LocalCluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    def train(rate: float) -> None:
        for step in range(3):
            depalma.report({f"iou/class {number}": rate * number * step for number in range(1000)}, step=step)
            depalma.report({"val/miou": rate * (step == 1), "not yet": None})

    cluster = fresh_cluster(masters=1, agents=1)
    with cluster.client() as client:
        job = client.map(train, [0.25, 0.75, 0.5]).wait(60)
        assert not job.view().warnings
        rows = client.compare(job, sort="-max:val/miou")
        assert [row["max:val/miou"] for row in rows] == [0.75, 0.5, 0.25]
        assert rows[1]["iou/class 999"] == 999
        monkeypatch.setattr(ranking, "MAX_RANKED_ROWS", 2)
        by_pages = client.compare(job, sort="-max:val/miou")
        assert by_pages == rows
        assert len(job.curves(0).tasks[0].lines[0].curves) == 16
        curve = job.curves(0, name="val/miou").tasks[0].lines[0].curves["val/miou"]
        assert [(point.step, point.value) for point in curve] == [(0, 0), (1, 0.25), (2, 0)]
    assert "and 952 more" in ctl(cluster, "show", "1.0")
