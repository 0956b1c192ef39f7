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

from depalma import LocalCluster
from depalma.client import ranking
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
