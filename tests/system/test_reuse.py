"""`--reuse` on a real cluster. Each task writes its name into a witness file, which shows what has really run."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.system.one_master import cluster_of_two_hosts  # noqa: F401

#: A shared Python counts by its files, and looking at all those of the tests' own would take most of the time.
SMALL_PYTHON = "/usr/bin/python3"
GRAPH = """\
reuse: true
jobs:
  clean:
    command: echo clean >> $WITNESS; sh clean.sh
    uses: clean.sh
    input: raw.txt
    env: {WITNESS: $WITNESS}
  count:
    command: echo count {} >> $WITNESS; grep -c {} clean.txt > {}.count; echo found=$(cat {}.count) >&3
    arguments: [a, b]
    uses: []
    input: job:clean
    output: "*.count"
    env: {WITNESS: $WITNESS}
  report:
    command: echo report >> $WITNESS; sh report.sh > report.txt
    uses: report.sh
    input: job:count
    output: report.txt
    env: {WITNESS: $WITNESS}
"""


class Witness:
    def __init__(self, path):
        self.path = path

    def take(self):
        """Returns what has run since the last call."""
        lines = sorted(self.path.read_text().splitlines())
        self.path.write_text("")
        return lines


@pytest.fixture
def witness(environment):
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as file:  # Sealed tasks share nothing else.
        environment["WITNESS"] = file.name
        yield Witness(Path(file.name))


def test_a_pipeline_runs_only_what_an_edit_has_changed(ctl, value, witness, tmp_path, tmp_path_factory):
    files = {"graph.yaml": GRAPH, "raw.txt": "A\nB\nA\n", "clean.sh": "tr A-Z a-z < raw.txt > clean.txt\n"}
    for name, text in {**files, "report.sh": "cat */*.count\n"}.items():
        (tmp_path / name).write_text(text)
    submit = ("submit", "-f", "graph.yaml", "--project", ".", "--python", SMALL_PYTHON)

    def run():
        jobs = ctl(*submit, "--wait").stdout.split()
        results = tmp_path_factory.mktemp("results")
        ctl("result", jobs[-1], "--output", str(results))
        return jobs, (results / "report.txt").read_text()

    first, report = run()
    assert (witness.take(), report) == (["clean", "count a", "count b", "report"], "2\n1\n")

    os.utime(tmp_path / "raw.txt", (1, 1))
    (tmp_path / "notes.txt").write_text("No step uses this.")
    assert [job["reused"] for job in value(*submit, "--dry-run")["jobs"]] == [1, 2, 1]
    second, report = run()
    assert (witness.take(), report) == ([], "2\n1\n")
    assert f"the result of task {first[0]}.0" in ctl("show", second[0]).stdout
    task = value("show", f"{second[1]}.0")
    assert (task["reused_from"], task["progress"]["values"]) == (f"{first[1]}.0", {"found": 2})

    (tmp_path / "clean.sh").write_text("tr AB ab < raw.txt > clean.txt\n")  # It writes the same bytes.
    (tmp_path / "report.sh").write_text("cat */*.count | sort\n")
    forecast = ctl(*submit, "--dry-run").stdout
    assert "the project (clean.sh)" in forecast
    assert "the project (report.sh)" in forecast
    third, report = run()
    assert (witness.take(), report) == (["clean", "report"], "1\n2\n")
    assert f"since job {second[2]}, there are changes in the project (report.sh)" in ctl("why", third[2]).stdout

    (tmp_path / "raw.txt").write_text("A\nB\nB\n")
    fourth, _ = run()
    assert witness.take() == ["clean", "count a", "count b", "report"]
    assert "the inputs (raw.txt)" in ctl("why", fourth[0]).stdout
    assert "the files of earlier jobs (clean.txt)" in ctl("why", f"{fourth[1]}.1").stdout

    ctl("rm", "-y", *first, *second, *third)
    fifth, report = run()
    assert (witness.take(), report) == ([], "1\n2\n")
    ctl("rm", "-y", *fourth)  # The newer jobs have the results too.
    sixth, report = run()
    assert (witness.take(), report) == ([], "1\n2\n")
    ctl("rm", "-y", *fifth, *sixth)
    run()
    assert witness.take() == ["clean", "count a", "count b", "report"]


@pytest.mark.long
def test_a_file_that_a_step_has_not_named_is_missing(ctl, tmp_path):
    for name in ("step.sh", "helper.sh"):
        (tmp_path / name).write_text(". ./helper.sh")
    options = ("--reuse", "--project", ".", "--python", sys.executable)

    said = ctl("run", *options, "--uses", "step.sh", "sh step.sh", code=2).stderr
    assert "helper.sh" in said
    assert "only the files that --uses names" in said
    assert "'stop.sh' matches no file" in ctl("run", *options, "--uses", "stop.sh", "true", code=2).stderr


def test_a_job_in_a_shared_directory_is_refused(ctl, tmp_path):
    (tmp_path / "step.sh").write_text("#!/bin/sh\n")
    for words in (("step.sh",), ("--cwd", str(tmp_path), "true"), ("--dry-run", "step.sh")):
        done = ctl("submit", "--reuse", *words, code=None)
        assert done.returncode
        assert "a job in a shared directory cannot be reused" in done.stderr


@pytest.mark.long
def test_an_item_of_a_map_keeps_its_result_at_another_position(ctl, witness):
    def printed(line, *items):
        line = f"echo {{}} >> $WITNESS; {line}"
        return ctl("map", "--reuse", "-k", "--env", "WITNESS", line, ":::", *items).stdout.split()

    assert printed("echo {}${DEPALMA_TASK_INDEX-}", "a", "b") == ["a", "b"]
    assert printed("echo {}${DEPALMA_TASK_INDEX-}", "c", "b", "a") == ["c", "b", "a"]
    assert witness.take() == ["a", "b", "c"]

    assert printed("echo {}{#}", "a", "b") == ["a1", "b2"]
    assert printed("echo {}{#}", "a", "c", "b") == ["a1", "c2", "b3"]
    assert witness.take() == ["a", "b", "b", "c"]

    samples = printed("echo $RANDOM$RANDOM", "x", "x", "x")
    assert len(set(samples)) == 3
    assert printed("echo $RANDOM$RANDOM", "x", "x", "x", "x")[:3] == samples


@pytest.mark.long
def test_a_dry_run_of_a_map_says_which_files_are_new(ctl, tmp_path):
    for name in "abcd":
        (tmp_path / name).write_text(name)
    words = ("map", "--reuse", "--input", "{}")
    ctl(*words, "--wait", "wc {}", ":::", "a", "b")

    assert "2 tasks are reused" in ctl(*words, "--dry-run", "wc {}", ":::", "a", "b").stdout
    assert "2 tasks are not reused ('c', 'd')" in ctl(*words, "--dry-run", "wc {}", ":::", *"abcd").stdout

    for name in "ae":
        (tmp_path / "set").mkdir(exist_ok=True)
        (tmp_path / "set" / name).write_text(name)
        ctl("data", "add", "letters", "set")
        said = ctl("map", "--reuse", "--each-file", "data:letters/*", "--dry-run", "cat {}").stdout
        ctl("map", "--reuse", "--each-file", "data:letters/*", "--wait", "cat {}")
    assert "1 task is not reused ('e')" in said


@pytest.mark.long
def test_a_dry_run_that_outlasts_the_timeout_answers_and_counts_all_tasks(ctl):
    values = "\n".join(map(str, range(100_000)))
    said = ctl("--timeout", "2", "map", "--reuse", "--in-scratch", "--dry-run", "echo {}", stdin=values).stdout
    assert "Of all 100,000, 0 are reused and 100,000 are not." in said


@pytest.mark.long
def test_a_file_of_stdout_is_reused_as_an_output(ctl, witness, tmp_path):
    words = ("submit", "--wait", "--reuse", "--env", "WITNESS", "--stdout", "said", "--output", "said")
    for _ in range(2):
        ctl(*words, "echo it | tee -a $WITNESS")
    ctl("result", "last", "--output", "out")

    assert witness.take() == ["it"]
    assert (tmp_path / "out" / "said").read_text() == "it\n"


@pytest.mark.long
def test_a_file_that_cannot_be_kept_is_left_out_with_output(ctl):
    line = "ln -s /usr/bin/env tool; echo 1 > one"
    assert "name the files that you need with --output" in ctl("run", "--reuse", line, code=None).stderr
    ctl("run", "--reuse", "--output", "one", line)


@pytest.mark.long
def test_resources_do_not_count_but_variables_do(ctl, witness):
    def run(*options):
        ctl("run", "--reuse", "--env", "WITNESS", *options, "echo it >> $WITNESS")
        return witness.take()

    assert run("--env", "RATE=1") == ["it"]
    assert run("--env", "RATE=1", "--cpus", "2", "--timeout", "1h", "--name", "other") == []
    assert run("--env", "RATE=2") == ["it"]
    assert "the variable RATE" in ctl("why", "last").stdout
    assert run("--env", "RATE=2", "--user", "somebody-else") == ["it"]


@pytest.mark.long
def test_a_long_output_and_a_checkpoint_are_taken_too(ctl, witness, tmp_path):
    line = "echo it >> $WITNESS; seq 100000; echo 7 > state/epoch; echo done > model"
    words = ("run", "--reuse", "--env", "WITNESS", "--checkpoint", "state", "--output", "model", line)

    assert ctl(*words).stdout == ctl(*words).stdout == "".join(f"{number + 1}\n" for number in range(100_000))
    assert witness.take() == ["it"]
    assert ctl("run", "--checkpoint", "state=job:last", "cat state/epoch").stdout == "7\n"


@pytest.mark.long
def test_a_job_on_several_hosts_is_reused_whole(ctl, witness, tmp_path):
    words = ("submit", "--wait", "--reuse", "--env", "WITNESS", "--hosts", "2", "echo $RANK | tee -a $WITNESS > rank")
    ctl(*words)
    ctl(*words)
    ctl("result", "last", "--output", "out")

    assert witness.take() == ["0", "1"]
    assert [(tmp_path / "out" / rank / "rank").read_text() for rank in "01"] == ["0\n", "1\n"]


@pytest.mark.long
def test_a_failed_task_is_not_reused_and_a_mended_pipeline_goes_on(ctl, witness, tmp_path):
    def submit(last, code):
        jobs = {
            "first": {"command": "echo first >> $WITNESS; echo 1 > one"},
            "last": {"command": f"echo last >> $WITNESS; {last}", "input": "job:first"},
        }
        jobs = {name: job | {"env": {"WITNESS": "$WITNESS"}} for name, job in jobs.items()}
        (tmp_path / "graph.yaml").write_text(json.dumps({"jobs": jobs}))
        ctl("submit", "--reuse", "--wait", "-f", "graph.yaml", code=code)
        return witness.take()

    assert submit("cat two", code=1) == ["first", "last"]
    assert submit("cat two", code=1) == ["last"]
    assert submit("cat one", code=0) == ["last"]


PROGRAM = """\
import os, sys, dataclasses, enum
import depalma

class Mode(enum.Enum):
    FAST = 1

@dataclasses.dataclass(frozen=True)
class Setting:
    size: int
    mode: Mode = Mode.FAST

SCALE = int(sys.argv[1])

def ran(text):
    assert "DEPALMA_TASK_INDEX" not in os.environ
    with open(os.environ["WITNESS"], "a") as file:
        print(text, file=file)

def grow(setting):
    ran(f"grow {setting.size}")
    depalma.report(size=setting.size)
    return Setting(setting.size * SCALE)

def sign(number):
    ran("signs"[:-1] if str(number) in {"1", "one", "eins", "un", "uno", "en"} else "other")
    return number * SCALE > 0

def beside(name):
    return open(os.path.join(os.path.dirname(__file__), name)).read()

def negate(value):
    ran("negate")
    return not value

if __name__ == "__main__":
    sizes, options = list(map(int, sys.argv[2:])), {"reuse": True, "env": {"WITNESS": os.environ["WITNESS"]}}
    with depalma.Client() as client:
        results = list(client.map(grow, map(Setting, sizes), **options).results())
        assert results == [Setting(size * SCALE) for size in sizes], results
        try:
            client.map(beside, ["table.csv"], **options)
        except ValueError as error:
            assert "beside uses __file__" in str(error)
        else:
            sys.exit("a file that is not compared can be read")
        with client.executor(in_scratch=True, **options) as executor:
            positive = executor.submit(sign, 1)
            if len(sizes) > 2:
                positive.result()
            assert executor.submit(negate, positive).result() is False
"""


@pytest.mark.long
def test_calls_of_a_script_are_reused_by_its_next_run(environment, witness, tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)

    def run(*words):
        subprocess.run([sys.executable, "program.py", *words], env=environment, cwd=tmp_path, check=True, timeout=100)
        return witness.take()

    assert run("10", "1", "2") == ["grow 1", "grow 2", "negate", "sign"]
    assert run("10", "3", "2", "1") == ["grow 3"]
    assert run("20", "1") == ["grow 1", "sign"]


@pytest.mark.long
def test_a_result_that_is_gone_is_computed_again(fresh_cluster, witness):
    cluster = fresh_cluster(masters=1, agents=1)
    with cluster.client() as client:

        def run():
            job = client.command(["sh", "-c", f"echo it >> {witness.path}; echo 1 > one"], reuse=True)
            job.wait(60)
            return job.tasks()[0]

        outputs = run().outputs
        for copy in Path(cluster.directory).rglob(f"*{outputs.digest[2:]}"):
            copy.unlink()
        assert run().reused_from == ""
        assert witness.take() == ["it", "it"]
