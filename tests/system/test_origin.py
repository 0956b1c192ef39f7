"""`origin` on real clusters: pipelines, futures, checkpoints, data sets, and a change of leader."""

from __future__ import annotations

import asyncio
import operator
import shutil

import pytest

from depalma import AsyncClient
from depalma.errors import Rejected
from tests.system.one_master import small_cluster  # noqa: F401

PIPELINE = """
name: paper
reuse: true
parameters: {copies: 2}
jobs:
  figure: {input: "job:repeat", command: "cat */all.txt > figure.png"}
  repeat: {after-each: count, input: "job:count", command: "yes {} | head -{copies} >all.txt || :", env: {KEY: hush}}
  count: {each-file: "data:corpus/*.txt", command: "wc -w {} > n.txt"}
"""


@pytest.mark.long
def test_a_copied_figure_says_how_it_was_made(ctl, value, tmp_path):
    (tmp_path / "corpus").mkdir()
    for name in ("a.txt", "b.txt"):
        (tmp_path / "corpus" / name).write_text(name)
    (tmp_path / "pipeline.yaml").write_text(PIPELINE)
    ctl("data", "add", "corpus", "corpus")
    figure, repeat, count = map(int, ctl("submit", "--wait", "-f", "pipeline.yaml").stdout.split())
    ctl("submit", "--wait", "-f", "pipeline.yaml")
    ctl("result", str(figure), "--output", "fetched")
    shutil.copy(tmp_path / "fetched" / "figure.png", tmp_path / "figure")  # The file wins over the job of this name.

    text = ctl("origin", "figure").stdout
    assert [line.split()[1] for line in text.splitlines() if line.startswith("Job")] == [
        f"{count}",
        f"{repeat}",
        f"{figure}",
    ]
    for part in (
        "$ wc -w {} > n.txt",
        "data:corpus@1",
        "copies=2",
        "Variables: KEY",
        f"figure.png of task {figure + 3}.0",
    ):
        assert part in text
    assert "hush" not in text

    (tmp_path / "42").write_text("b.txt\nb.txt\n")
    assert [(step["id"], *step["items"]) for step in value("origin", "./42")["steps"]] == [
        (count, "b.txt"),
        (repeat, "b.txt"),
    ]
    assert [step["runs"][0]["job"] for step in value("origin", "paper")["steps"]] == [count, repeat, figure]
    (tmp_path / "figure").write_text("retouched")
    assert f"give its id: {figure + 3}" in ctl("origin", "figure", code=None).stderr
    assert "is a directory" in ctl("origin", "fetched", code=None).stderr


def test_futures_checkpoints_data_sets_and_files_of_jobs_lead_to_their_tasks(cluster, tmp_path):
    with cluster.client() as client:
        numbers = client.map(abs, [-1, -2, -3])
        total = client.map(operator.neg, [numbers[2]])
        total.wait(60)
        assert [(step.id, step.indices) for step in client.origin(total).steps] == [
            (numbers.id, (2,)),
            (total.id, None),
        ]

        train = client.command(
            ["sh", "-c", 'echo "weights $0" > state/model', "{}"], arguments=["x", "y"], checkpoint="state"
        )
        client.add_data("model", f"job:{train.id}.1")
        shards = client.command(
            ["sh", "-c", 'echo "$0" > shard', "{}"], arguments=["p", "q"], data=["model"], outputs=["shard"]
        )
        each = client.command(["cat", "{}"], each_file=f"job:{shards.id}/*/shard")
        each.wait(60)
        steps = [(step.id, step.indices) for step in client.origin(f"{each.id}.0").steps]
        assert steps == [(train.id, (1,)), (shards.id, (0,)), (each.id, (0,))]

        (tmp_path / "model").write_text("weights x\n")
        (match,) = client.origin(tmp_path / "model").matches
        assert (match.job, match.task, match.path) == (train.id, 0, "state/model")
        client.remove_jobs(each, shards, train)
        assert {step.standing for step in client.origin(each).steps} == {"removed"}
        with pytest.raises(Rejected, match="no job that you may read"):
            client.origin(tmp_path / "model")


@pytest.mark.long
@pytest.mark.parametrize("settings", [{}, {"master_data_bytes": 2 << 20}], ids=["on masters", "on hosts"])
def test_small_and_large_files_are_found_by_another_leader(fresh_cluster, tmp_path, settings):
    cluster = fresh_cluster(masters=3, agents=2, settings=settings)
    with cluster.client() as client:
        jobs = [
            client.command(["sh", "-c", f"head -c {size} /dev/urandom > f"], outputs=["f"]) for size in (99, 9_000_000)
        ]
        files = [job.wait(60) and job.outputs(tmp_path / str(job.id)) / "f" for job in jobs]
        assert client.origin(files[0]).matches[0].job == jobs[0].id
    cluster.kill(cluster.leader())

    async def makers() -> list[int]:
        async with AsyncClient(cluster.masters, token_file=cluster.token_file, ca=cluster.ca) as client:
            return [(await client.origin(file)).matches[0].job for file in files]

    assert asyncio.run(makers()) == [job.id for job in jobs]
