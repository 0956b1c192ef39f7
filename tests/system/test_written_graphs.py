"""`origin --output` writes a graph that gives the same bytes on an empty cluster, or says what it lacks."""

from __future__ import annotations

import re
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from depalma import Client, LocalCluster
from depalma.ctl.main import cli
from tests.support.directories import write_files
from tests.system.calm import CALM, START_S

pytestmark = pytest.mark.long

PIPELINE = b"""
name: study
reuse: true
parameters: {factor: "3"}
jobs:
  count:
    csv: samples.csv
    by: "{sample}_{lane}"
    input: ["{reads}", notes/ref.txt]
    data: genome=ref/genome
    command: cat {reads} ref.txt notes/ref.txt ref/genome/a.txt > n.txt; echo {factor} {note} >> n.txt
  merge:
    after-each: count
    by: sample
    input: job:count
    command: grep -r . */ | sort > {sample}.txt
    output: "{sample}.txt"
  words:
    each-file: data:genome/*.txt
    command: [sh, -c, 'wc -c "$0" > size; echo "$1" >> size', "{}", $$HOME/x]
  shards:
    each-file: job:words/*/size
    command: cp {} copy
  seeds:
    array: 1,3-4
    stdin: notes/ref.txt
    command: (cat; echo $DEPALMA_TASK_INDEX) > seed
  figure:
    input: [job:merge=merged, job:shards=shards, job:seeds=seeds, job:seeds.1=one]
    env: {TITLE: "$$5 for ~/all"}
    memory: 1G
    command: |
      echo "$TITLE" > figure.txt
      grep -r . merged shards seeds one | sort >> figure.txt
    output: figure.txt
"""
FILES = {
    "pipeline.yaml": PIPELINE,
    "samples.csv": b'sample,lane,reads,note\nliver,1,raw/a.fq," 007"\nliver,2,raw/b.fq,"a,b"\nlung,1,raw/c.fq,\n',
    **{f"raw/{name}.fq": name.encode() * 3000 + b"\n" for name in "abc"},
    "notes/ref.txt": b"reference\n",
    "genome/a.txt": b"acgt\n",
    "genome/b c.txt": b"tt\n",
}


class User:
    """Runs `depalmactl` on one cluster."""

    def __init__(self, cluster: LocalCluster, token: str = "") -> None:
        self.cluster = cluster
        self._token = token or Path(cluster.token_file).read_text().strip()

    def __call__(self, *words: object, code: int = 0, at: Path | None = None, **env: str) -> str:
        variables = {"DEPALMA_MASTERS": ",".join(self.cluster.masters), "DEPALMA_TOKEN": self._token, **env}
        with pytest.MonkeyPatch.context() as patch:
            patch.chdir(at or Path.cwd())
            done = CliRunner().invoke(cli, ["--timeout", "60", *map(str, words)], env=variables)
        assert done.exit_code == code, (words, done.output, done.exception)
        return done.output

    def result(self, step: str, directory: Path) -> dict[str, bytes]:
        self("result", step, "--output", directory)
        return {str(one.relative_to(directory)): one.read_bytes() for one in directory.rglob("*") if one.is_file()}

    def again(self, directory: Path, step: str, **env: str) -> dict[str, bytes]:
        """Runs a written graph, and returns the files of one of its steps."""
        self("submit", "--wait", "-f", "graph.yaml", at=directory, **env)
        return self.result(step, directory.with_name(f"{directory.name}-result"))


def _user_of_new_cluster(start_cluster: Callable[..., LocalCluster], **settings: object) -> Iterator[User]:
    made = start_cluster(masters=1, agents=1, slots=2, settings={**CALM, **settings}, start_s=START_S)
    yield User(made)
    assert made.stop() == []


@pytest.fixture(scope="module")
def here(start_cluster) -> Iterator[User]:
    yield from _user_of_new_cluster(start_cluster)


@pytest.fixture(scope="module")
def there(start_cluster) -> Iterator[User]:
    yield from _user_of_new_cluster(start_cluster)


@pytest.fixture
def forgetful(start_cluster) -> Iterator[User]:
    yield from _user_of_new_cluster(start_cluster, history_jobs=1)


@pytest.fixture(autouse=True)
def work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.chdir(write_files(tmp_path / "work", FILES))
    return tmp_path / "work"


def test_a_pipeline_gives_the_same_bytes_on_an_empty_cluster(here: User, there: User, tmp_path: Path) -> None:
    here("data", "add", "genome", "genome")
    here("submit", "--wait", "-f", "pipeline.yaml")
    here("submit", "--wait", "-f", "pipeline.yaml", "--param", "factor=4")  # Some of its steps are reused.
    figure = here.result("figure", tmp_path / "first")
    write_files(Path("genome"), {"a.txt": b"newer\n"})
    here("data", "add", "genome", "genome")
    # The defaults of a project around the directory do not reach the graph.
    write_files(tmp_path, {"pyproject.toml": b"[tool.depalma]\nimage = 'nowhere'\n"})

    here("origin", tmp_path / "first/figure.txt", "--output", tmp_path / "again", "--env", "TITLE")
    assert there.again(tmp_path / "again", "figure") == figure
    assert figure["figure.txt"].startswith(b"$5 for ~/all\n")
    for path in ("raw/a.fq", "notes/ref.txt"):
        assert (tmp_path / "again" / path).read_bytes() == FILES[path]
    assert (tmp_path / "again/count.csv").read_bytes() == FILES["samples.csv"]
    assert "exists already" in here("origin", "figure", "--output", tmp_path / "again", code=1)


def test_a_reader_of_the_graph_gets_all_but_the_values_of_variables(here: User, there: User, tmp_path: Path) -> None:
    with here.cluster.client() as admin:
        ann, bob, cy = (User(here.cluster, admin.add_user(name).token) for name in ("ann", "bob", "cy"))
    Path("pipeline.yaml").write_bytes(PIPELINE.replace(b"data: genome", b"data: own").replace(b":genome", b":own"))
    ann("data", "add", "own", "genome")
    job = ann("submit", "-q", "--wait", "-f", "pipeline.yaml", "--readers", "bob").split()[-1]
    figure = ann.result(job, tmp_path / "first")

    cy("origin", job, "--output", tmp_path / "refused", code=5)
    for user, name, *asked in ((ann, "ann"), (bob, "bob", "--env", "TITLE"), (here, "admin", "--env", "TITLE")):
        said = user("origin", job, "--output", tmp_path / name, *asked, code=1)
        assert [line.split(": ")[1][:33] for line in said.splitlines()[1:]] == ["the value of TITLE is not written"]
        assert "for ~/all" not in (tmp_path / name / "graph.yaml").read_text()
    assert "VALUE_OF_TITLE" in there("submit", "-f", "graph.yaml", at=tmp_path / "bob", code=2, TITLE="other")
    assert there.again(tmp_path / "bob", "figure", VALUE_OF_TITLE="$5 for ~/all") == figure

    write_files(Path(), {"s.sh": b"echo 1 > o\n", "s.yaml": b"jobs: {s: {script: s.sh, command: [s.sh], output: o}}"})
    with_script = ann("submit", "-q", "--wait", "-f", "s.yaml", "--readers", "bob").strip()
    bob("origin", with_script, "--output", tmp_path / "script")

    alone = ann("submit", "-q", "--wait", "--readers", "bob", "--input", "raw/a.fq", "cp a.fq b").strip()
    assert "only its user and the readers" in bob("origin", alone, "--output", tmp_path / "alone", code=1)
    assert sorted(one.name for one in (tmp_path / "alone").iterdir()) == ["graph.yaml", "pyproject.toml"]


def test_single_jobs_with_scripts_and_projects_become_steps(here: User, there: User, tmp_path: Path) -> None:
    project = write_files(
        tmp_path / "project",
        {
            ".gitignore": b"*.dat\n",
            ".depalmaignore": b"!*.dat\n",
            "sub/table.dat": b"1\n",
            "sub/main.py": b"import sys\nopen('out', 'w').write(open('table.dat').read() + sys.argv[1])\n",
        },
    )
    options = ("--project", "..", "--uses", "main.py", "--uses", "table.dat", "--output", "out")
    here("submit", "--wait", *options, "main.py", "one", at=project / "sub")
    first = here("jobs", "--all", "-o", "name", "--name", "main.py").split()[0]
    write_files(Path(), {"step.sh": b"false\r\necho $1 > said\r\ncat sub/out >> said\r\n"})
    second = here("submit", "-q", "--input", f"job:{first}", "--output", "said", "step.sh", "a b").strip()
    here(
        "map",
        "--name",
        "sweep",
        "--input",
        f"job:{second}",
        "--output",
        "o",
        "cat said {2} > o; echo {1} >> o",
        ":::",
        "1.10",
        "no",
        ":::",
        "said",
    )
    here(
        "submit",
        "--wait",
        "--name",
        "end",
        "--input",
        "job:sweep",
        "--output",
        "all",
        "false; grep -r . */ | sort > all",
    )

    here("origin", "end", "--output", tmp_path / "again")
    assert there.again(tmp_path / "again", "end") == here.result("end", tmp_path / "first")


LISTING = b"(echo ${0##*/} $1 $S; ls -AR . | grep -v ^start$; cat .depalmaignore) > $TMPDIR/list; mv $TMPDIR/list .\n"
SAME = {
    "a script": "--input raw list.sh x",
    "a script beside modules": "--input tools tools/main.py",
    "a project": "--project . ls>list",
    "a project's script": "--project . tools/main.py",
    "a script that uses leaves out": "--project . --uses raw list.sh",
    "packages without a project": "--with $PWD/tools/empty-1-py3-none-any.whl list.sh",
    "a graph": "-f same.yaml",
}
SAME_GRAPH = b"""
project: .
jobs:
  first: {csv: samples.csv, env: {S: "{sample}{lane}"}, input: "{reads}", command: . ./list.sh}
  second: {after-each: first, by: sample, input: job:first, script: list.sh, command: [list.sh, "{}"]}
"""


@pytest.mark.parametrize("case", SAME)
def test_a_written_graph_is_given_the_same_and_so_is_reused_whole(here: User, tmp_path: Path, case: str) -> None:
    files = {"list.sh": LISTING, "same.yaml": SAME_GRAPH, ".gitignore": b"*.fq\n", ".depalmaignore": b"!*.fq\n"}
    write_files(Path(), files | {"tools/main.py": b"import beside\nopen('list', 'w')\n", "tools/beside.py": b""})
    with zipfile.ZipFile("tools/empty-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("empty-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: empty\nVersion: 1\n")
        wheel.writestr("empty-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("empty-1.dist-info/RECORD", "")
    here("submit", "--wait", "--reuse", "--in-scratch", *SAME[case].replace("$PWD", str(Path.cwd())).split())
    here("origin", "last", "--output", tmp_path / "again")
    said = here("submit", "--dry-run", "-f", "graph.yaml", at=tmp_path / "again")
    steps = [line for line in said.splitlines() if "reused" in line]
    assert steps
    assert all(re.search(r"(is|are) reused from job", line) for line in steps), said


def test_the_cells_of_a_sheet_are_appended_again(here: User, tmp_path: Path) -> None:
    here("map", "--wait", "--csv", "samples.csv", "--output", "o", "--", "sh", "-c", 'echo "$@" > o', "-")
    first = here.result("last", tmp_path / "first")
    here("origin", "last", "--output", tmp_path / "again")
    assert here.again(tmp_path / "again", "last") == first


def test_a_withheld_value_that_differs_by_task_makes_no_step(here: User, tmp_path: Path) -> None:
    here("map", "--wait", "--csv", "samples.csv", "--env", "S=secret/{sample}", "--output", "o", "echo $S > o")
    said = here("origin", "last", "--output", tmp_path / "less", code=1)
    assert "is no step: the value of S differs by task" in said
    assert not re.search("secret|VALUE_OF", said + (tmp_path / "less/graph.yaml").read_text())
    first = here.result("last", tmp_path / "first")
    here("origin", "last", "--output", tmp_path / "again", "--env", "S")
    assert here.again(tmp_path / "again", "last") == first


def test_the_results_of_what_is_no_step_become_inputs(here: User, there: User, tmp_path: Path, work: Path) -> None:
    with here.cluster.client() as client:
        called = client.map(_write_square, [2, 3], outputs=["square"], name="squares")
        called.wait(60)
    shared = here("submit", "-q", "--reuse", "--reads", work / "genome", f"cp {work}/genome/a.txt a").strip()
    taken = ("--input", f"job:{called.id}=squares", "--input", f"job:{shared}")
    job = here("submit", "-q", "--wait", "--name", "sum", *taken, "--output", "sum", "grep -r . a squares | sort >sum")

    said = here("origin", job.strip(), "--output", tmp_path / "again", code=1)
    text = (tmp_path / "again/graph.yaml").read_text()
    for named in ("it calls a Python function", f"it read {work}/genome"):
        assert named in said
        assert named in " ".join(text.replace("#", "").split())
    assert there.again(tmp_path / "again", "sum") == here.result("sum", tmp_path / "first")

    here("rm", shared)
    said = here("origin", job.strip(), "--output", tmp_path / "less", code=1)
    assert "its files were removed" in said
    assert f"sum (job {job.strip()}) is no step" in said


SEARCH = b"""
jobs:
  sweep:
    arguments: ["3", "1", "2"]
    checkpoint: ckpt
    command: echo {} > ckpt/model; echo {} > loss; echo loss={} >&3
    output: loss
  go-on:
    checkpoint: ckpt=job:sweep.best:-loss
    input: job:sweep.best:loss=best
    command: cat ckpt/model best/loss > both
    output: both
"""


def test_the_best_task_is_chosen_anew(here: User, there: User, tmp_path: Path) -> None:
    Path("search.yaml").write_bytes(SEARCH)
    here("submit", "--wait", "-f", "search.yaml")
    with here.cluster.client() as client:
        file = client.write_graph("search", tmp_path / "again")
    assert "job:sweep.best:loss=best" in file.read_text()
    assert there.again(file.parent, "go-on") == here.result("go-on", tmp_path / "first") == {"both": b"3\n1\n"}


def _write_square(number: int) -> None:
    Path("square").write_text(f"{number * number}\n")


def test_a_kept_figure_can_be_made_again_when_all_else_is_gone(
    forgetful: User, there: User, tmp_path: Path, wait_until
) -> None:
    forgetful("data", "add", "genome", "genome")
    other = int(forgetful("submit", "-q", "--wait", "--output", "x", "echo > x"))
    forgetful("submit", "--hold", "-f", "pipeline.yaml")
    forgetful("set", "figure", "--keep")
    forgetful("release", "study")
    forgetful("wait", "figure")
    figure = forgetful.result("figure", tmp_path / "first")
    forgetful("data", "rm", "genome")
    for _ in range(3):
        forgetful("submit", "--wait", "true")
    client: Client
    with forgetful.cluster.client() as client:
        wait_until(lambda: client.job(other).view().archived)
    assert "is kept, which was made from it" in forgetful("show", "count")
    forgetful("rm", "1-7", code=0)

    forgetful("origin", "figure", "--output", tmp_path / "again", "--env", "TITLE")
    assert there.again(tmp_path / "again", "figure") == figure
