"""Steps that follow others by name, and groups of items, on a cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from depalma import Client
from depalma.errors import Rejected
from tests.system.conftest import Ctl
from tests.system.one_master import cluster_of_two_hosts  # noqa: F401

SAMPLES = "sample,lane,condition\na,1,hot\nb,1,cold\na,2,hot\nc,1,hot\n"
GRAPH = """
reuse: true
jobs:
  align: {csv: samples.csv, by: "{sample}_{lane}", command: "echo {sample}{lane} > out"}
  merge: {after-each: align, input: "job:align", by: sample, command: "cat */out > {sample}.bam"}
  qc: {csv: other.csv, by: sample, command: "echo {depth} > x"}
  call:
    after-each: [merge, qc]
    input: ["job:merge=bam", "job:qc=qc"]
    command: "echo {} $(cat bam/*/{}.bam qc/*/x) {condition} > calls"
  total: {after-each: call, input: "job:call", by: condition, command: "cat */calls"}
  lanes: {after-each: [align, call], input: "job:call", command: "echo {} */calls"}
"""


def write(top: Path, graph: str = GRAPH, other: str = "c,30\na,10\nb,20\n") -> None:
    for name, text in {"graph.yaml": graph, "samples.csv": SAMPLES, "other.csv": f"sample,depth\n{other}"}.items():
        (top / name).write_text(text)


def test_steps_by_lane_sample_and_condition_get_the_files_of_their_partners(ctl: Ctl, tmp_path: Path) -> None:
    write(tmp_path)

    ctl("submit", "-f", "graph.yaml", "--wait")

    assert ctl("logs", "total.0").stdout == "a a1 a2 10 hot\nc c1 30 hot\n"
    assert ctl("logs", "lanes").stdout.splitlines() == ["a_1 a/calls", "b_1 b/calls", "a_2 a/calls", "c_1 c/calls"]
    write(tmp_path, other="a,10\nb,21\nc,30\n")
    forecast = ctl("submit", "-f", "graph.yaml", "--dry-run").stdout
    for step, reused in (("merge", "3 tasks are"), ("call", "2 tasks are"), ("total", "1 task is")):
        assert f"{step} {reused} reused" in " ".join(forecast.split())


@pytest.mark.parametrize(
    ("typed", "instead", "other", "message"),
    [
        ("", "", "a,1\nx,2\nc,3\n", "call: there is no partner for 'b' in qc, which has 'x' instead"),
        ("", "", "a,1\nb,2\nc,3\nd,4\n", "call: qc also has 'd', which no task would take"),
        ("{condition}", "{conditon}", "a,1\nb,2\nc,3\n", "call: no column has the name 'conditon'"),
        ("{sample}.bam", "{lane}.bam", "a,1\nb,2\nc,3\n", "merge: {lane} has no single value for the task 'a'"),
        ("by: condition", "by: lane", "a,1\nb,2\nc,3\n", "total: {lane} has no single value in the groups of call"),
    ],
)
def test_what_is_known_at_submission_refuses_it(
    ctl: Ctl, tmp_path: Path, typed: str, instead: str, other: str, message: str
) -> None:
    write(tmp_path, GRAPH.replace(typed, instead), other)

    assert message in ctl("submit", "-f", "graph.yaml", code=None).stderr


def test_two_sheets_without_by_are_refused(ctl: Ctl, tmp_path: Path) -> None:
    write(tmp_path, GRAPH.replace("other.csv, by: sample", "other.csv"))

    assert "qc has no {lane}, and call has no {depth}" in ctl("submit", "-f", "graph.yaml", code=None).stderr


def test_a_follower_reads_the_path_in_a_cell(client: Client, tmp_path: Path) -> None:
    (path := tmp_path / "a").write_text("A")
    first = client.command(["true"], arguments={"f": [path]})

    assert client.command(["cat", "{f}"], after_each=first, reads="{f}", reuse=True).wait(60).logs() == "A"
    with pytest.raises(Rejected, match="follows no map"):
        client.command(["true"], after_each=client.command(["true"]), reads="{f}", reuse=True)


def test_nothing_is_appended_to_a_command_that_gets_values_in_variables(client: Client) -> None:
    job = client.command(["sh", "-c", "echo $SEED $#", "sh"], arguments={"seed": [7]}, env={"SEED": "{seed}"})

    assert job.wait(60).logs() == "7 0\n"


def test_lists_are_paired_by_value_and_repeats_are_refused(client: Client) -> None:
    first = client.command(["sh", "-c", "echo $0 > out"], arguments=["a", "b", "c"], outputs=["out"])
    repeats = client.command(["true"], arguments=["a", "a"])

    some = client.command(
        ["sh", "-c", "echo $0 */*"], arguments=["c", "a"], after_each=first, inputs=[f"job:{first.id}"]
    )

    assert [some.wait(60).logs(task) for task in (0, 1)] == ["c c/out\n", "a a/out\n"]
    assert client.submit_like(f"{some.id}.1").wait(60).logs() == "a a/out\n"
    with pytest.raises(Rejected, match=f"the tasks of job {repeats.id} have no names"):
        client.command(["true"], after_each=repeats)


@pytest.mark.long
def test_files_that_are_found_late_are_named_and_paired(ctl: Ctl, tmp_path: Path) -> None:
    graph = """
    jobs:
      split: {command: "mkdir x; touch x/a.fq x/b.fq b.bam a.bam c.bam", output: [x, "*.bam"]}
      reads: {each-file: "job:split/x/*", by: "{/.}", command: "echo {} > out", output: out}
      bams: {each-file: "job:split/[ab].bam", by: "{.}", after-each: reads, input: "job:reads", command: "cat {.}/out"}
      all: {each-file: "job:split/*.bam", by: "{.}", command: "true"}
      join: {after-each: [all, reads], command: "true"}
      same: {each-file: "job:split/x/*", by: "{//}", command: "true"}
    """
    write(tmp_path, graph)

    ctl("submit", "-f", "graph.yaml", "--wait", code=None)

    assert ctl("logs", "bams").stdout == "x/a.fq\nx/b.fq\n"
    assert "there is no partner for 'c' in reads" in ctl("why", "join").stdout
    assert "'x/a.fq' and 'x/b.fq' both have the name 'x'" in ctl("why", "same").stdout


@pytest.mark.long
def test_a_follower_on_the_command_line_has_a_task_for_each_group(ctl: Ctl, tmp_path: Path) -> None:
    write(tmp_path)
    ctl("map", "--name", "rows", "--csv", "samples.csv", "--output", "out", "echo {sample} > out")

    follows = ("--after-each", "rows", "--input", "job:rows")
    ctl("submit", "--name", "sums", "--wait", *follows, "--by", "condition", "echo {} */out")

    assert ctl("logs", "sums").stdout == "hot a_1/out a_2/out c_1/out\ncold b_1/out\n"
    assert ctl("run", "--like", "sums.1").stdout == "cold b_1/out\n"
    assert "{lane} has no single value" in ctl("submit", "--like", "sums", "echo {lane}", code=None).stderr
    assert ctl("submit", "--dry-run", *follows, "--by", "sample", "echo {}").stdout.split()[:2] == ["Tasks", "3"]
