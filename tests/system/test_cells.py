"""On a real cluster: what a task gets of its row, when it is reused, and what `--no-reuse` finds."""

from __future__ import annotations

import pytest

from tests.system.one_master import cluster_of_two_hosts  # noqa: F401


def test_only_the_cells_that_a_task_uses_count(ctl, tmp_path):
    def run(sheet):
        (tmp_path / "sheet.csv").write_text(sheet)
        options = "--reuse", "-k", "--csv", "sheet.csv", "--env", "OMP_NUM_THREADS={n}", "--output", "{dose}.txt"
        line = "echo {dose} $OMP_NUM_THREADS$MKL_NUM_THREADS $RANDOM$RANDOM | tee {dose}.txt other.txt"
        return ctl("map", *options, line).stdout.splitlines()

    a, b, c = run("name,dose,n\na,1,2\nb,1,2\nc,[5],3\n")
    assert a != b
    assert c.startswith("[5] 33 ")

    # The tasks a, b and new are equal, and each keeps its own result.
    new, *others = run("name,note,n,dose\nnew,x,2,1\nc,y,3,[5]\nb,z,2,1\na,,2,1\n")
    assert (others, new in (a, b)) == ([c, b, a], False)

    assert run("name,dose,n\nb,1,2\nc,[5],4\n")[0] == b
    assert "there are changes in the value of {n}" in ctl("why", "last").stdout
    ctl("result", "last", "--output", "results")
    assert sorted(path.name for path in (tmp_path / "results").rglob("*.txt")) == ["1.txt", "[5].txt"]


def test_a_job_that_is_computed_anew_is_compared_and_then_reused(ctl, value):
    line = "echo {} > same; [ {} = a ] || echo $RANDOM$RANDOM > noise"
    first = ctl("map", "--reuse", "--name", "anew", "--wait", line, ":::", "a", "b").stdout.strip()

    again = ctl("submit", "--like", first, "--no-reuse", "--wait")
    second = again.stdout.strip()
    for text in (again.stderr, ctl("show", second).stdout):
        assert f"1 task is computed anew, and all results are the same as in job {first}." in text
        assert f"Task {second}.1 ('b') differs from job {first}" in text
        assert "changes in the files (noise)" in text

    third = ctl("submit", "--like", second, "--wait").stdout.strip()
    assert value("show", f"{third}.1")["reused_from"] == f"{second}.1"


@pytest.mark.long
def test_no_reuse_stands_in_for_reuse(ctl, client, tmp_path):
    first = ctl("map", "--reuse", "--wait", "echo {} > out", ":::", "x", "y").stdout.strip()
    forecast = ctl("map", "--no-reuse", "--dry-run", "echo {} > out", ":::", "x", "y").stdout
    assert f"2 tasks are computed anew, instead of being reused from job {first}." in forecast

    earlier = client.map(abs, [-1], reuse=True).wait(60)
    for job in (client.map(abs, [-1], no_reuse=True), client.submit_like(earlier.id, no_reuse=True)):
        job.wait(60)
        assert "all results are the same" in job.explain()[0]

    plain = ctl("submit", "--wait", "--cwd", ".", "--", "true").stdout.strip()  # It could not be sealed.
    ctl("submit", "--like", plain, "--no-reuse", "--wait")

    (tmp_path / "graph.yaml").write_text(
        "reuse: true\njobs:\n  draw: {command: echo $RANDOM$RANDOM > n}\n  copy: {command: cp n m, input: 'job:draw'}\n"
    )
    ctl("submit", "-f", "graph.yaml", "--wait")
    said = ctl("submit", "-f", "graph.yaml", "--no-reuse", "--wait").stderr
    assert "changes in the files (n)" in said
    assert "changes in the files of earlier jobs (n)" in said


@pytest.mark.long
def test_a_copy_is_told_only_of_edits_in_the_files_that_it_uses(ctl, tmp_path):
    for name in ("step.sh", "notes.txt"):
        (tmp_path / name).write_text("true\n")
    project = "--project", ".", "--python", "/usr/bin/python3", "--uses", "step.sh"
    job = ctl("submit", "--wait", *project, "--", "sh", "step.sh").stdout.strip()
    assert "has changed" not in ctl("submit", "--like", job).stderr
    (tmp_path / "step.sh").write_text("exit 0\n")
    assert "has changed since (step.sh)" in ctl("submit", "--like", job).stderr


@pytest.mark.long
def test_the_options_of_a_follower_get_its_name_and_cells(ctl, value, tmp_path):
    (tmp_path / "graph.yaml").write_text("""\
reuse: true
jobs:
  first: {csv: sheet.csv, command: "echo {sample} > {sample}.txt", output: "{sample}.txt"}
  second:
    after-each: first
    input: job:first
    env: {DOSE: "{dose}"}
    command: echo $DOSE | cat {}/*.txt - | tee {}.out other.out
    output: "{}.out"
""")
    (tmp_path / "sheet.csv").write_text("sample,dose,note\na,1,x\nb,2,y\n")
    ctl("submit", "-f", "graph.yaml", "--wait")
    (tmp_path / "sheet.csv").write_text("sample,note,dose\nb,,3\na,z,1\n")
    jobs = ctl("submit", "-f", "graph.yaml", "--wait").stdout.split()
    assert [value("show", job)["tasks"]["reused"] for job in jobs] == [2, 1]
    ctl("result", jobs[1], "--output", "results")
    assert {path.name: path.read_text() for path in tmp_path.rglob("*.out")} == {"a.out": "a\n1\n", "b.out": "b\n3\n"}
