"""A job in an image does what Docker or Pyxis would do, or says why not. The images have BusyBox, and no Bash."""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import shlex
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from fnmatch import fnmatch
from functools import partial
from itertools import count, product
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from depalma import JobHandle
from depalma.errors import Rejected
from depalma.model.software.images import IMAGE_COMMAND
from tests.support.images import Layout, member, missing_programs, run, run_with_crun
from tests.support.seeds import SEED
from tests.system.calm import CALM, START_S

pytestmark = [
    pytest.mark.skipif(os.getuid() != 0, reason="crun needs root"),
    pytest.mark.skipif(bool(missing_programs()), reason=f"not installed: {missing_programs()}"),
    pytest.mark.timeout(300),
]

#: Prints what it finds, and writes a file.
PROBE = r"""
printf '%s\1' "$0" "$(pwd -P)" "$(id -u)"; for word; do printf '%s\0' "$word"; done; printf '\1'; cat /proc/$$/environ
mkdir made; echo "$#" >made/count; exit "${CODE:-0}"
"""
SCRIPTS = {
    "bin/probe": PROBE,
    "app/probe.sh": PROBE,
    "bin/activate": 'export ACTIVE=yes PATH=/env/bin:$PATH; unset COLOUR; exec "$@"',
    "bin/supervise": 'export ACTIVE=yes PATH=/env/bin:$PATH; unset COLOUR; "$@"; exit',
    "bin/evaluate": 'eval "$@"',
    "bin/prepare": '. ./settings.sh; exec "$@"',
    "app/settings.sh": "export ACTIVE=yes",
    "app/write.sh": 'echo new >"$1"',
    "bin/words.sh": 'printf "[%s]" "$@"',
    "bin/solver": "echo system",
    "env/bin/solver": "echo environment",
    "app/start.sh": "exec sh main.sh",
    "app/main.sh": "cat model $DEPALMA_SCRATCH/table >results/sum",
}
FILES = (
    *(member(name, mode=0o777) for name in ("./", "app/", "app/results/", "data/", "mnt/")),
    *(member(name, f"#!/bin/sh\n{text}\n".encode(), mode=0o755) for name, text in SCRIPTS.items()),
    member("app/model", b"model\n"),
    member("app/sample.csv", b"sample\n"),
    member("app/saved/state"),
    member("data/README"),
    member("var/log/"),
    member("var/cache/"),
    member("etc/passwd", b"root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/srv/app:/bin/sh\n"),
    member("etc/group", b"root:x:0:\napp:x:1000:\n"),
)
MakeImage = Callable[..., str]


@pytest.fixture(scope="module")
def cluster(start_cluster):
    """Its images see no directory of the tests unless a job brings it."""
    settings = CALM | {"shared_folders": []}
    made = start_cluster(masters=1, agents=1, slots=2, settings=settings, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture(scope="module")
def image(tmp_path_factory) -> Iterator[MakeImage]:
    """`image("workingdir=/app", entrypoint=[...])` returns the path of an OCI layout."""
    top, numbers = tmp_path_factory.mktemp("images"), count()
    base = Layout(top / "base")
    base.add_busybox("only", *FILES)

    def make(*settings: str, **lists: list[str]) -> str:
        path = shutil.copytree(base.path, top / f"image{next(numbers)}")
        settings += tuple(f"{name}={word}" for name, words in lists.items() for word in words)
        run("umoci", "config", "--image", f"{path}:only", *(f"--config.{setting}" for setting in settings))
        return str(path)

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CACHE_HOME", str(top / "cache"))
        yield make


def files_below(directory: Path) -> dict[str, str]:
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


def files_of(job: JobHandle, tmp_path: Path) -> dict[str, str]:
    task, target = job.wait(100).tasks()[0], tmp_path / f"files{job.id}"
    if task.left_files or task.outputs:
        job.outputs(target, 0, everything=True)
    return files_below(target)


# ------------------------------------------------------------ generated cases

SHELL_FORM, TAKES_TEXT, RELATIVE = ["/bin/sh", "-c", "probe fixed"], ["/bin/sh", "-c"], ["sh", "probe.sh"]
ENTRY_POINTS = (
    [],
    ["activate"],
    ["/bin/supervise"],
    ["probe", "a b"],
    ["./probe.sh"],
    RELATIVE,
    TAKES_TEXT,
    SHELL_FORM,
)
WORDS, LINE = ["probe", "", "$HOME *", "größe's"], ["/bin/sh", "-c", 'probe "$COLOUR"']
IMAGE_VARIABLES = ("COLOUR=red", "PATH=/bin", "HOME=/data", "EMPTY=", "ODD=a=b 'c'\nd", "PYTHONPATH=.", "CODE=3")
JOB_VARIABLES = {"COLOUR": "blue", "PATH": "/nowhere:/bin", "HOME": "/app", "ODD": "", "LD_LIBRARY_PATH": "/x"}


class Case(NamedTuple):
    """An image, and a job in it."""

    entry_point: list[str]
    image_command: list[str] = ["probe"]  # noqa: RUF012
    working_directory: str = "/app"
    user: str = ""
    image_variables: tuple[str, ...] = ()
    command: list[str] = []  # noqa: RUF012
    options: dict[str, Any] = {}  # noqa: RUF012

    @property
    def first_words(self) -> list[str]:
        """The entry point that counts, by Docker's rule."""
        return self.options["entrypoint"].split() if "entrypoint" in self.options else self.entry_point


#: Whatever the seed, these show the differences that are rare.
FIXED_CASES = (
    Case(RELATIVE, user="app", options={"outputs": ["made/*"]}),
    Case([], command=WORDS, options={"outputs": ["made/*"]}),
    Case([], options={"cwd": "/missing"}),
)


def random_cases(rng: random.Random) -> Iterator[Case]:
    for entry_point, _ in product(ENTRY_POINTS, range(2)):
        is_relative = "probe.sh" in "".join(entry_point)
        user = rng.choice(["", "root", "app", "1000:1000", "4321"])
        new_directories = ["/new/place"] if user in ("", "root") else []  # Only root could write there under crun.
        of_image = Case(
            entry_point,
            rng.choice([["probe"], ["/bin/probe", "default"], *([] if entry_point == TAKES_TEXT else [LINE])]),
            "/app" if is_relative else rng.choice(["", "/", "/app", *new_directories]),
            user,
            tuple(rng.sample(IMAGE_VARIABLES, 3)),
        )
        for command in ([], WORDS, LINE):
            options: dict[str, Any] = {"env": dict(rng.sample(sorted(JOB_VARIABLES.items()), 2))}
            options |= rng.choice([{}, {}, {"cwd": "/app" if is_relative else "/data"}, {"outputs": ["made/*"]}])
            if rng.random() < 0.25:
                options["entrypoint"] = rng.choice(["probe", "", "activate"] if command else ["probe"])
            yield of_image._replace(command=command, options=options)


def seen_by_probe(output: str, exit_code: int | None, files: dict[str, str]) -> dict[str, Any]:
    seen: dict[str, Any] = {"exit code": exit_code, "files": files}
    if output:
        program, directory, uid, arguments, variables = output.split("\1")
        seen |= {"program": program, "directory": directory, "uid": uid, "arguments": arguments.split("\0")[:-1]}
        seen |= dict(f"${entry}".split("=", 1) for entry in variables.split("\0")[:-1])
    # Shells keep these for themselves.
    return {name: value for name, value in seen.items() if name not in ("$SHLVL", "$PWD", "$_")}


def under_crun(case: Case, layout: str, bundle: Path) -> dict[str, Any]:
    """umoci turns the image into a process. The job changes that as the options of `docker run` do."""
    run("umoci", "unpack", "--image", f"{layout}:only", bundle)
    process = json.loads((bundle / "config.json").read_text())["process"]
    words = [*case.first_words, *case.command] if case.command or "entrypoint" in case.options else process["args"]
    # umoci replaces the image's HOME, whereas runtimes set only one that is missing.
    entries = list(process["env"])
    entries += [entry for entry in case.image_variables if entry.startswith("HOME=")]
    variables = dict(entry.split("=", 1) for entry in entries) | case.options.get("env", {})
    del variables["TERM"]  # umoci assumes a terminal.
    cwd = case.options.get("cwd", process["cwd"])
    done = run_with_crun(bundle, args=words, cwd=cwd, env=list(map("=".join, variables.items())))
    files = {f"made/{name}": text for name, text in files_below(Path(f"{bundle}/rootfs{cwd}/made")).items()}
    shutil.rmtree(bundle)
    return seen_by_probe(done.stdout, done.returncode, files)


def documented_differences() -> dict[str, list[str]]:
    """Returns the rows of the manual's table, each with what its second cell has in backticks."""
    page = (Path(__file__).parents[2] / "docs/images.md").read_text()
    section = page.partition("## Differences from `docker run`")[2].partition("\n## ")[0]
    rows = re.findall(r"(?m)^\| (.+?) \| (.+?) \|", section)[1:]
    return {name: re.findall("`(.+?)`", cell) for name, cell in rows}


def differences(case: Case, ours: dict[str, Any], judge: Callable[[Case], dict[str, Any]]) -> Iterator[str]:
    """Yields the row of the table that explains each difference, or else the difference itself."""
    theirs, table = judge(case), documented_differences()
    if case.options.get("cwd") == "/missing" and (ours["exit code"], theirs["exit code"]) == (126, 0):
        yield "missing directory"
        return
    is_plain = case.command and not case.first_words and "cwd" not in case.options
    starts_in_scratch = is_plain and ("outputs" in case.options or not case.working_directory)
    for name in ours.keys() | theirs.keys():
        our, their = ours.get(name), theirs.get(name)
        if our == their:
            continue
        if any(fnmatch(name, f"${pattern}") for pattern in table["own variables"]):
            yield "own variables"
        elif name == "$PATH" and our == ":".join([str(their), *table["longer PATH"]]):
            yield "longer PATH"
        elif (name == "uid" and our == str(os.getuid())) or (
            name == "$HOME" and our == "/tmp" and their in ("/", None)
        ):
            yield "account"
        elif name == "program" and their == f"{case.working_directory}/{our}":
            continue  # Linux tells a script its path as it was given, and crun gives an absolute one.
        elif name == "directory" and starts_in_scratch and our == ours.get("$DEPALMA_SCRATCH"):
            yield "scratch directory"
        else:
            yield f"{name} is {our!r}, but {their!r} under crun"


@pytest.mark.filterwarnings("ignore:task .* has not succeeded")
def test_tasks_differ_from_crun_exactly_as_the_manual_says(client, image, tmp_path):
    layouts: dict[str, str] = {}
    jobs = []
    for case in (*FIXED_CASES, *random_cases(random.Random(SEED))):
        key = repr(case._replace(command=[], options={}))
        if key not in layouts:
            settings = f"workingdir={case.working_directory}", f"user={case.user}"
            lists = {"entrypoint": case.entry_point, "cmd": case.image_command, "env": case.image_variables}
            layouts[key] = image(*settings, **lists)
        job = client.command(case.command or [IMAGE_COMMAND], image=layouts[key], **case.options)
        jobs.append((case, layouts[key], job))

    table, found = documented_differences(), set()
    for case, layout, job in jobs:
        files = files_of(job, tmp_path)
        ours = seen_by_probe(job.logs(), job.tasks()[0].exit_code, files)
        rows = set(differences(case, ours, partial(under_crun, layout=layout, bundle=tmp_path / "bundle")))
        assert not rows - table.keys(), (case, job.tasks()[0].error, job.logs(stream="stderr"))
        found |= rows
    assert found == table.keys(), "the manual has a difference that does not exist"


# ------------------------------------------------------------ what crun cannot judge


def shell(line: str) -> list[str]:
    return ["/bin/sh", "-c", line]


def test_a_script_runs_or_the_job_says_why_not(ctl, image, tmp_path):
    (tmp_path / "job.sh").write_text('echo computed "$1"\n')
    for entry_point in (TAKES_TEXT, ["sh"], ["sh", "-lc"], ["evaluate"], ["env", "-i"]):
        assert ctl("run", "--image", image(entrypoint=entry_point), "job.sh", "a b").stdout == "computed a b\n"
    assert "--entrypoint ''" in ctl("run", "--image", image(entrypoint=["true"]), "job.sh", code=126).stderr
    assert ctl("run", "--like", "last", "--entrypoint", "").stdout == "computed \n"


def test_the_words_of_a_map_are_the_arguments_of_the_entry_point(ctl, image):
    words = "fit", "{1.}.out", "{2}", "{%}", ":::", "a b.txt", ":::", "$HOME"
    ctl("map", "--wait", "--image", image(entrypoint=["words.sh"]), "--", *words)
    assert re.fullmatch(r"\[fit]\[a b.out]\[\$HOME]\[\d+]", ctl("logs", "last").stdout.strip())


@pytest.mark.parametrize("word", ["lr=0.1", "+model.layers=[1,2]", "--name=a b", 'name="a b"${now}', "model/opt="])
def test_a_lone_option_or_setting_is_an_argument_of_the_entry_point(ctl, image, word):
    tool = image(entrypoint=["words.sh"])
    assert ctl("run", "--image", tool, "--", word).stdout == f"[{word}]"
    ctl("map", "--wait", "--image", tool, "--", word + "{}", ":::", "5")
    assert ctl("logs", "last").stdout.strip() == f"[{word}5]"


@pytest.mark.parametrize("word", ["lr={} wd=1", "--lr {}", "lr={} "])
def test_several_arguments_in_one_word_are_refused(ctl, image, word):
    refused = ctl("map", "--image", image(entrypoint=["words.sh"]), "--", word, ":::", "5", code=2)
    assert "as a word of its own" in refused.stderr


def test_the_entry_point_goes_with_the_image_of_the_settings(ctl, cluster, image, tmp_path, monkeypatch):
    (tmp_path / "pyproject.toml").write_text(f'[tool.depalma]\nimage = "{image(cmd=["x"])}"\nentrypoint = "echo"')
    assert ctl("run", "--entrypoint", "solver").stdout == "system\n"
    assert ctl("run", "--image", "", "--", "true").stdout == ""
    monkeypatch.chdir(tmp_path)
    with cluster.client() as client:
        assert client.command(["hello"]).wait(100).logs() == "hello\n"
        schedule = client.add_schedule("yearly", "@yearly", ["hello"])
        assert (schedule.entrypoint, schedule.spec.entrypoint) == ("echo", "echo")
        with pytest.raises(Rejected, match="only for a command that runs in an image"):
            client.command(["hello"], image="", entrypoint="echo")
        with pytest.raises(Rejected, match="also drops the image's command"):
            client.command([IMAGE_COMMAND], entrypoint="")


@pytest.mark.parametrize("entry_point", [["sh", "main.sh"], shell("sh main.sh"), ["./start.sh"]])
def test_a_relative_entry_point_finds_its_files_and_the_jobs(client, image, tmp_path, entry_point):
    (tmp_path / "table").write_text("table\n")
    inputs = [tmp_path / "table"]
    app = image("workingdir=/app", entrypoint=entry_point)
    job = client.command([IMAGE_COMMAND], image=app, inputs=inputs, outputs=["results/sum"])
    assert files_of(job, tmp_path) == {"results/sum": "model\ntable\n"}
    assert (job.tasks()[0].left_files, job.logs(stream="stderr"), job.view().warnings) == (None, "", ())


@pytest.mark.parametrize("directory", ["/app", "/"])
@pytest.mark.parametrize("path", ["/etc/new", "/var/log/new", "/.depalma/outside/new"])
def test_a_write_that_would_be_lost_fails(client, image, directory, path):
    job = client.command(["touch", path], image=image(f"workingdir={directory}")).wait(100)
    assert (job.state, "Read-only file system" in job.logs(stream="stderr")) == ("failed", True)


@pytest.mark.parametrize("options", [{}, {"outputs": ["*.csv"]}, {"env": {"HOME": "/"}}])
def test_only_the_place_of_the_start_takes_results(client, image, options):
    job = client.command(
        shell("! mkdir /nfs && ! touch /data/a && touch own.csv"), image=image("workingdir=/app"), **options
    )
    assert job.wait(100).state == "succeeded", job.logs(stream="stderr")


@pytest.mark.parametrize(("directory", "home"), [("/app", "/srv/ann"), ("/app", "/app/home"), ("/", "/srv/ann")])
def test_temporary_places_are_writable_and_hold_no_results(client, image, tmp_path, directory, home):
    line = "set -e; touch /tmp/a /var/cache/a /dev/shm/a ~/.a $TMPDIR/a; mkdir __pycache__"
    line += "; touch __pycache__/a; echo 1 >score"
    variables = {"HOME": home, "TMPDIR": "/data/temporary"}
    job = client.command(shell(line), image=image(f"workingdir={directory}"), env=variables).wait(100)
    job.outputs(tmp_path / "got", everything=True)
    assert (os.listdir(tmp_path / "got"), job.logs(stream="stderr"), job.view().warnings) == (["score"], "", ())


@pytest.mark.parametrize("settings", [(), ("workingdir=/app",), ("workingdir=/",)])
def test_a_result_in_the_home_of_an_image_fails_the_task(client, image, settings):
    line = shell("mkdir ~/results; echo 1 >~/results/score")
    (task,) = client.command(line, image=image(*settings), env={"HOME": "/srv/ann"}).wait(100).tasks()
    assert (task.state, "/srv/ann/results/score" in task.error) == ("failed", True)
    assert client.command(line, image=image(*settings), env={"HOME": "/tmp"}).wait(100).state == "succeeded"


def test_written_files_join_those_of_the_job(client, image, tmp_path):
    (tmp_path / "results").mkdir()
    (tmp_path / "results/rows").write_text("given\n")
    line = "rm main.sh; echo 1 >>model; cp -r $DEPALMA_SCRATCH/results .; echo 2 | tee results/a >$DEPALMA_SCRATCH/b"
    app = image("workingdir=/app", cmd=shell(f"{line}; cp $DEPALMA_SCRATCH/b ."))
    job = client.command([IMAGE_COMMAND], image=app, inputs=[tmp_path / "results"]).wait(100)
    assert job.state == "succeeded", job.tasks()[0].error
    assert files_of(job, tmp_path) == {"model": "model\n1\n", "results/a": "2\n", "b": "2\n"}


def test_two_written_files_of_one_path_fail_the_task_and_are_both_kept(client, image, tmp_path):
    job = client.command(shell("echo 2 >both; echo 3 >$DEPALMA_SCRATCH/both"), image=image("workingdir=/app"))
    assert "has written both in the image's /app" in job.wait(100).tasks()[0].error
    with pytest.warns(UserWarning, match="has not succeeded"):
        assert files_of(job, tmp_path) == {"both": "3\n", "image-files/both": "2\n"}


def test_the_images_directory_stands_for_the_callers_in_a_project(ctl, client, image, tmp_path):
    (tmp_path / "project/exp").mkdir(parents=True)
    (tmp_path / "project/exp/settings").touch()
    words = ["--image", image("workingdir=/app", entrypoint=["./write.sh"]), "--project", "..", "--output", "score"]
    job = ctl("submit", "-q", "--wait", *words, "--", "score", cwd=tmp_path / "project/exp").stdout.strip()
    assert files_of(client.job(int(job)), tmp_path) == {"exp/score": "new\n"}


def test_an_older_file_of_the_image_does_not_pass_for_the_jobs(ctl, image, tmp_path):
    words = "run", "-q", "--image", image("workingdir=/app", entrypoint=["prepare"]), "--project", "."
    (tmp_path / "model").write_text("model\n")
    assert ctl(*words, "--", "cat", "model").stdout == "model\n"
    (tmp_path / "model").write_text("newer\n")
    assert "has another model than the job's files" in ctl(*words, "--", "cat", "model", code=126).stderr
    assert ctl(*words, "--entrypoint", "", "--", "cat", "model").stdout == "newer\n"
    assert ctl(*words, "--cwd", "/app", "cat model $DEPALMA_SCRATCH/model").stdout == "model\nnewer\n"


def test_an_older_module_where_the_task_starts_does_not_pass_for_that_of_src(ctl, image, tmp_path):
    (tmp_path / "src/saved").mkdir(parents=True)
    (tmp_path / "src/saved/state").write_text("newer")
    refused = ctl("run", "--image", image("workingdir=/app", cmd=["true"]), "--project", ".", code=126)
    assert "has another saved/state" in refused.stderr


def test_a_script_behind_an_entry_point_starts_in_the_image_and_its_files_are_kept(ctl, client, image, tmp_path):
    (tmp_path / "job.sh").write_text("#!/bin/sh\necho $ACTIVE $PWD >score\n")
    done = ctl("submit", "-q", "--wait", "--image", image("workingdir=/app", entrypoint=["prepare"]), "job.sh")
    assert files_of(client.job(int(done.stdout)), tmp_path) == {"score": "yes /app\n"}
    (tmp_path / "main.sh").write_text("echo newer")
    assert "has another main.sh" in ctl("run", "--like", "last", code=126).stderr


def test_a_task_that_fails_away_from_its_files_is_told_where_they_are(ctl, image, tmp_path):
    (tmp_path / "table").write_text("table\n")
    words = "run", "-q", "--image", image("workingdir=/app", entrypoint=["prepare"]), "--input", "table"
    assert "the job's files are in $DEPALMA_SCRATCH" in ctl(*words, "--", "cat", "table", code=1).stderr
    done = ctl(*words, "echo $ACTIVE $PWD; cat $DEPALMA_SCRATCH/table")
    assert (done.stdout, done.stderr) == ("yes /app\ntable\n", "")


@pytest.mark.parametrize("entry_point", [TAKES_TEXT, ["evaluate"], ["activate"], SHELL_FORM, ["true"]])
def test_a_line_runs_whole_through_an_entry_point_or_fails(ctl, image, entry_point):
    runs = entry_point not in (SHELL_FORM, ["true"])
    done = ctl("run", "--image", image(entrypoint=entry_point), "echo 'a  b'; true", code=0 if runs else 126)
    assert (done.stdout == "a  b\n", "--entrypoint ''" in done.stderr) == (runs, not runs)


def test_a_directory_that_the_host_lacks_is_not_replaced_by_the_images(client, tmp_path):
    layout = Layout(tmp_path / "layout")
    # `tmp_path` may be in /dev/shm, which a task gets anew.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as workspace, contextlib.chdir(workspace):
        layout.add_busybox("only", member(f"{workspace}/of-image".lstrip("/")))
        jobs = [client.command(["ls"], image=layout.path, cwd=cwd, hold=True) for cwd in (workspace, ".")]
    for job in jobs:
        job.release()
        assert job.wait(100).tasks()[0].exit_code == 126


def test_a_submission_is_refused_if_its_lock_does_not_reach_the_image(ctl, image, tmp_path):
    (tmp_path / "fit.py").write_text('# /// script\n# dependencies = ["tool"]\n# ///\n')
    (tmp_path / "fit.py.lock").touch()
    refused = ctl("submit", "--hold", "--image", image(), "fit.py", code=None)
    assert (refused.returncode != 0, "without fit.py.lock" in refused.stderr) == (True, True)


def test_a_file_of_the_image_is_no_result_after_a_mere_chmod(client, image, tmp_path):
    same_looks = "cp -p model /tmp; echo other >model; touch -r /tmp/model model"
    job = client.command(shell(f"chmod -R a+w .; touch sample.csv; {same_looks}"), image=image("workingdir=/app"))
    assert files_of(job, tmp_path) == {"model": "other\n", "sample.csv": "sample\n"}


def test_a_filter_that_is_the_last_to_leave_an_image_does_not_count_as_killed(client, image):
    line = "exec > >(tee log); seq 100000"
    job = client.command(shell(line), image=image("workingdir=/app"), array=20).wait(100)
    assert [task.error for task in job.tasks() if task.error] == []


@pytest.mark.parametrize("line", ["mkdir ckpt", "ln -s $DEPALMA_CHECKPOINT .; echo 1 >ckpt/state"])
def test_an_empty_directory_or_a_link_in_the_place_of_the_checkpoint_is_no_failure(client, image, line):
    app = image("workingdir=/app", cmd=shell(f"cd /app; {line}"))
    job = client.command([IMAGE_COMMAND], image=app, checkpoint="ckpt").wait(100)
    assert job.state == "succeeded", job.tasks()[0].error


def test_a_save_that_has_missed_the_checkpoint_directory_fails_the_task(client, image, tmp_path):
    line = "echo old >$DEPALMA_CHECKPOINT/a; cd /app; echo new >saved/b"
    job = client.command([IMAGE_COMMAND], image=image("workingdir=/app", cmd=shell(line)), checkpoint="saved")
    assert job.wait(100).tasks()[0].state == "failed"
    assert "has written saved/b in the image's /app" in job.tasks()[0].error
    with pytest.warns(UserWarning, match="has not succeeded"):
        assert files_of(job, tmp_path) == {"saved/a": "old\n", "image-files/saved/b": "new\n"}


def resumed_once(client, image, cwd, rows: str, save: str = "depalmactl checkpoint") -> JobHandle:
    """Runs a task in two attempts, each of which appends a line to `rows`."""
    line = f"echo row >>{rows}; touch other; cd $DEPALMA_CHECKPOINT; [ -e step ] || {{ touch step; {save}; exit 85; }}"
    options = {"checkpoint": "ckpt", "checkpoint_exit_code": 85, "outputs": ["rows", "results"]}
    command = ["sh", "-ec", f"mkdir -p $DEPALMA_SCRATCH/results; {line}"]
    return client.command(command, image=image(), cwd=cwd, **options).wait(100)


@pytest.mark.parametrize("starts_in_image", [True, False])
def test_a_resumed_task_finds_its_outputs_wherever_it_starts(client, image, tmp_path, starts_in_image):
    job = resumed_once(client, image, "/app" if starts_in_image else tmp_path, "$DEPALMA_SCRATCH/rows")
    assert (job.outputs(tmp_path / "out") / "rows").read_text() == "row\nrow\n"


@pytest.mark.parametrize("rows", ["rows", "results/rows"])
def test_a_commit_that_would_lack_an_output_in_the_image_fails(client, image, rows):
    job = resumed_once(client, image, "/app", rows)
    assert (job.tasks()[0].state, job.tasks()[0].checkpoint) == ("failed", None)
    assert f"the output {rows!r} lies in the image" in job.logs(stream="stderr")


def test_a_resumed_task_that_begins_an_output_anew_in_the_image_fails(client, image):
    task = resumed_once(client, image, "/app", "rows", save="true").tasks()[0]
    assert task.state == "failed"
    assert "$DEPALMA_SCRATCH" in task.error


def test_what_an_application_writes_by_a_relative_path_is_kept(client, image, tmp_path):
    job = client.command(["data/out"], image=image(entrypoint=["sh", "app/write.sh"]), outputs=["data/out"])
    assert files_of(job, tmp_path) == {"data/out": "new\n"}


def test_an_entry_point_that_the_job_names_by_its_absolute_path_finds_its_files(client, image, tmp_path):
    (tmp_path / "table").write_text("table\n")
    options = {"entrypoint": "/app/start.sh", "inputs": [tmp_path / "table"]}
    job = client.command([IMAGE_COMMAND], image=image("workingdir=/app"), **options)
    assert files_of(job, tmp_path) == {"results/sum": "model\ntable\n"}


def test_logins_in_the_home_directory_are_not_kept(client, image, tmp_path):
    job = client.command(shell("echo password >~/.netrc; echo 1 >score"), image=image("workingdir=/root"))
    assert files_of(job, tmp_path) == {"score": "1\n"}


def test_no_file_is_kept_through_a_link(client, image, tmp_path):
    line = f"echo 1 >both; touch $DEPALMA_SCRATCH/both; ln -s {tmp_path} $DEPALMA_SCRATCH/image-files"
    job = client.command(shell(line), image=image("workingdir=/app")).wait(100)
    assert not (tmp_path / "both").exists()
    assert "has written both in the image's /app" in job.tasks()[0].error


def test_the_callers_directory_wins_over_the_images(ctl, client, cluster, image, tmp_path, monkeypatch):
    (tmp_path / "here").mkdir()
    (tmp_path / "here/mine").touch()
    layout = Layout(tmp_path / "layout")
    layout.add_busybox("only", member(f"{tmp_path}/here/list.sh".lstrip("/"), b"ls"))
    layout.add("only", base="only", config=(f"workingdir={tmp_path}/here", "cmd=ls"))
    assert ctl("run", "--image", "./layout", "--cwd", "here").stdout == "mine\n"
    monkeypatch.chdir(layout.path)
    assert client.command(["ls"], image=layout.path, cwd="../here").wait(100).logs() == "mine\n"
    assert "has no such" in client.command(["ls"], image=layout.path, cwd="gone").wait(100).logs(stream="stderr")


def test_a_directory_above_the_agents_is_the_hosts(client, cluster, image):
    client.command(["touch", "written"], image=image(), cwd=cluster.directory).wait(100)
    assert (cluster.directory / "written").exists()


@pytest.mark.parametrize("entry_point", ["activate", "supervise"])
def test_sessions_share_the_activation_and_the_memory_of_the_attempt(ctl, client, image, wait_until, entry_point):
    active, memory = image("env=COLOUR=red", entrypoint=[entry_point]), Path(f"/dev/shm/half-{os.getpid()}")
    line = f"echo half >>{memory}; echo ready; sleep 99"
    look = f"echo $(solver) $ACTIVE $COLOUR $(cat {memory})"
    for command, session in (
        (shell(line), ["ssh", "-F", os.devnull]),
        (["sh", "-ec", line], ["exec", "--", "sh", "-c"]),
    ):
        job = client.command(command, image=active)
        try:
            wait_until(job.logs)
            assert ctl(session[0], str(job.id), *session[1:], look).stdout == "environment yes half\n"
            assert not memory.exists()
        finally:
            job.cancel()
            memory.unlink(missing_ok=True)


def test_slurms_commands_need_no_bash_and_the_images_variables_win(ctl, image, tmp_path):
    option = "--container-image=" + image(env=["PATH=/env/bin:/bin", "A=image", "B=image", "C=image"])
    mine = {"A": "mine", "B": "mine", "D": "mine", "LANG": "C.UTF-8", "PATH": f"/bin:{os.environ['PATH']}"}
    line = "echo $(solver) $A $B $C $D $LANG"
    done = ctl("srun", option, "--container-env=B", "--export=ALL,C=named", *shell(line), env=mine)
    assert done.stdout == "environment image mine named mine\n"
    ctl("sbatch", "--wait", option, "--output=out", "--error=err", "--wrap", "srun solver", env=mine)
    assert (tmp_path / "out").read_text() == "environment\n"
    (tmp_path / "again.sh").write_text("#!/bin/sh\n#SBATCH --export=ALL --output=out --error=err\necho $A $D\n")
    ctl("submit", "--wait", "--like", "last", "again.sh", env=mine)
    assert (tmp_path / "out").read_text() == "image mine\n"


@pytest.mark.parametrize(
    "options",
    [
        "-o TOP/logs/%x.out",
        "-o ../logs/%x.out --chdir=code",
        "-o logs/%x.out --container-workdir=/app",
        "-o logs/%x.out",
    ],
)
def test_a_slurm_log_is_on_the_host(ctl, image, tmp_path, options):
    (tmp_path / "code").mkdir()
    words = options.replace("-o TOP", f"--chdir=code -o {tmp_path}").split()
    app = "--container-image=" + image("workingdir=/app")
    ctl("sbatch", "--wait", app, "-Jown", *words, "--wrap", "echo done")
    assert (tmp_path / "logs/own.out").read_text() == "done\n"


def test_a_slurm_job_that_starts_in_the_image_finds_its_submit_directory(ctl, image, tmp_path):
    (tmp_path / "model").write_text("mine\n")
    options = f"--container-image={image()}", "--container-workdir=/app", f"--chdir={tmp_path}", "--output=%t.out"
    ctl("srun", *options, *shell("cat model $SLURM_SUBMIT_DIR/model"))
    assert (tmp_path / "0.out").read_text() == "model\nmine\n"


@pytest.fixture
def submit_directory() -> Iterator[Path]:
    """`tmp_path` may lie in /dev/shm, which is no part of an image, or in /tmp, which is writable there."""
    with tempfile.TemporaryDirectory(dir="/var/lib") as top:
        Path(top, "jobs").mkdir()
        yield Path(top, "jobs")


@pytest.mark.parametrize("has_own_files_there", [False, True])
@pytest.mark.usefixtures("image")  # for its cache
def test_a_write_beside_the_submit_directory_fails(ctl, tmp_path, submit_directory, has_own_files_there):
    layout = Layout(tmp_path / "image")
    layout.add_busybox("only", *FILES, member(f"{submit_directory}/own"[1:] if has_own_files_there else "own"))
    line = "cd $SLURM_SUBMIT_DIR; pwd; ! touch ../result"
    options = f"--container-image={layout.path}", "--container-workdir=/app", "--output=out", "--error=none"
    ctl("sbatch", "--wait", *options, "--wrap", line, cwd=submit_directory)
    assert ((submit_directory / "out").read_text() == f"{submit_directory}\n") != has_own_files_there


def test_another_directory_at_its_path_does_not_pass_for_the_submit_directory(ctl, client, image, tmp_path):
    (tmp_path / "mine").mkdir()
    options = f"--container-image={image()}", "--container-workdir=/app", "--output=logs/out", "--hold"
    line = "cd $SLURM_SUBMIT_DIR; echo 1 >result"
    job = ctl("sbatch", "--parsable", *options, "--wrap", line, cwd=tmp_path / "mine").stdout.strip()
    (tmp_path / "mine").rename(tmp_path / "laptop")
    (tmp_path / "mine").mkdir()
    ctl("release", job)
    files = files_of(client.job(int(job)).wait(100), tmp_path)
    assert files["result"] == "1\n"
    assert f"the task does not see your {tmp_path}/mine" in files["logs/out"]
    assert not list((tmp_path / "mine").iterdir())


def test_a_slurm_job_with_a_checkpoint_stays_with_its_files(ctl, client, image, tmp_path):
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#DEPALMA --checkpoint ckpt\ncd $SLURM_SUBMIT_DIR; echo 1 >ckpt/step\n")
    job = ctl("sbatch", "--parsable", "--wait", f"--container-image={image()}", "--output=out", "job.sh").stdout
    assert f"the task does not see your {tmp_path}" in files_of(client.job(int(job)), tmp_path)["out"]
    assert client.job(int(job)).view().checkpoint


def test_the_input_of_a_slurm_job_is_the_hosts_file(ctl, image, tmp_path):
    (tmp_path / "model").write_text("mine\n")
    options = f"--container-image={image()}", "--container-workdir=/app"
    assert ctl("srun", *options, "--input=model", "cat").stdout == "mine\n"
    ctl("sbatch", "--wait", *options, "-Jmodel", "--input=%x", "--output=out", "--error=none", "--wrap", "cat")
    assert (tmp_path / "out").read_text() == "mine\n"


def test_sruns_streams_may_name_a_task_or_lead_up_from_a_link(ctl, image, tmp_path):
    (tmp_path / "disk/runs").mkdir(parents=True)
    (tmp_path / "runs").symlink_to("disk/runs")
    options = f"--container-image={image()}", "--container-workdir=/app", "--output=0", "--error=runs/../err"
    assert ctl("srun", *options, *shell("echo one; echo two >&2")).stdout == "one\n"
    assert (tmp_path / "disk/err").read_text() == "two\n"


def test_a_slurm_job_knows_its_user(ctl, image):
    line, ann = shell("echo $USER $LOGNAME"), {"LOGNAME": "ann"}
    assert ctl("srun", f"--container-image={image()}", *line, env=ann).stdout == "ann ann\n"
    assert ctl("srun", f"--container-image={image(env=['USER=app'])}", *line, env=ann).stdout == "app app\n"


@pytest.mark.parametrize(
    ("line", "options", "is_told"),
    [
        ("-J fit", "--image={}", True),
        ("-J fit", "--image={} --entrypoint=", False),
        ("--no-container-entrypoint", "--image={}", False),
        ("--container-image={}", "", False),
    ],
)
def test_a_slurm_script_skips_the_entry_point_in_silence_only_by_the_options_of_pyxis(
    ctl, image, tmp_path, line, options, is_told
):
    archive = image(entrypoint=["activate"])
    (tmp_path / "job.sh").write_text(f"#!/bin/sh\n#SBATCH {line.format(archive)}\necho ${{ACTIVE:-no}}\n")
    done = ctl("run", *options.format(archive).split(), "job.sh", code=2 * is_told)
    assert "without the image's entry point" in done.stderr if is_told else done.stdout == "no\n"


def test_a_host_may_have_its_scratch_directories_behind_a_link(fresh_cluster, image, tmp_path):
    own = fresh_cluster(masters=1, agents=1)
    own.kill("h1", signal.SIGTERM)
    scratch = Path(next(each.dir for each in own.processes if each.id == "h1"), "scratch")
    scratch.symlink_to(shutil.move(scratch, tmp_path / "moved"))
    own.restart("h1")
    with own.client() as client:
        job = client.command(shell("echo done >$DEPALMA_SCRATCH/out"), image=image("workingdir=/app"))
        assert files_of(job, tmp_path) == {"out": "done\n"}


def test_a_slurm_log_follows_a_link_or_falls_back_to_the_scratch_directory(ctl, client, image, tmp_path):
    for name in ("code", "disk"):
        (tmp_path / name).mkdir()
    (tmp_path / "code/logs").symlink_to(tmp_path / "disk")
    options = f"--container-image={image()}", "--chdir=code", "--output=/on-no-host/out", "--error=logs/err"
    job = ctl("sbatch", "--parsable", "--wait", *options, "--wrap", "echo one; echo two >&2").stdout
    assert (tmp_path / "disk/err").read_text().endswith("two\n")
    assert files_of(client.job(int(job)), tmp_path) == {"out": "one\n"}


def test_the_copy_of_a_slurm_job_treats_a_new_image_as_sbatch_would(ctl, image, tmp_path):
    first, second = (image(env=[f"A={name}", f"B={name}"], entrypoint=["false"]) for name in ("first", "second"))
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#SBATCH --output=out --error=err\necho $A $B $C\n")
    job = ctl("sbatch", "--parsable", "--wait", "job.sh", env=dict.fromkeys("ABC", "mine")).stdout.strip()

    assert "give the script again" in ctl("submit", "--like", job, "--image", first, code=5).stderr
    script_text = (tmp_path / "job.sh").read_text()
    (tmp_path / "job.sh").write_text(script_text.replace("#SBATCH", "#SBATCH --no-container-entrypoint"))
    copy = "--like", job, "--image", first, "--env", "B=named"
    ctl("submit", "--wait", *copy, "job.sh", env=dict.fromkeys("AC", "mine"))
    assert (tmp_path / "out").read_text() == "first named mine\n"
    ctl("submit", "--wait", "--like", "last", "--image", second)
    assert (tmp_path / "out").read_text() == "second named mine\n"


@pytest.mark.parametrize(
    ("first", "line", "has_new_image", "runs"),
    [
        ("--container-entrypoint", "#SBATCH -J copy", True, True),
        ("--container-entrypoint", "#SBATCH --container-image={image}", False, True),
        ("--container-entrypoint", "#SBATCH --no-container-entrypoint", False, False),
        ("--no-container-entrypoint", "#SBATCH --container-entrypoint", False, True),
        ("--no-container-entrypoint", "#SBATCH -J copy", False, False),
        ("--no-container-entrypoint", "", True, False),
    ],
)
def test_a_script_that_is_named_again_keeps_the_choice_of_entry_point_unless_it_states_one(
    ctl, image, tmp_path, first, line, has_new_image, runs
):
    archive = image(entrypoint=["env", "STARTED=True"])
    (tmp_path / "job.sh").write_text(f"#!/bin/sh\n{line.format(image=archive)}\necho ${{STARTED:-False}}\n")
    ctl("sbatch", "--wait", "--output=out", "--error=err", f"--container-image={archive}", first, "job.sh")
    assert (tmp_path / "out").read_text() == f"{first == '--container-entrypoint'}\n"
    options = ["--image", archive] if has_new_image else []
    assert ctl("run", "--like", "last", *options, "job.sh").stdout == f"{runs}\n"


def test_the_script_of_a_copy_gets_the_python_of_the_copy(ctl, image, tmp_path):
    (tmp_path / "train.py").write_text("#!/usr/bin/python3\n")
    ctl("submit", "--hold", "train.py")
    ctl("submit", "--hold", "--like", "last", "--image", image())
    done = ctl("run", "--like", "last", "--python", "/bin/solver")
    assert (done.stdout, "interpreter" in done.stderr) == ("system\n", False)


@pytest.mark.parametrize("has_image", [False, True])
def test_the_script_of_a_copy_runs_within_the_project(ctl, image, tmp_path, has_image):
    script = tmp_path / "tools/step.sh"
    script.parent.mkdir()
    script.write_text('#!/bin/sh\necho first $(ls "$(dirname "$0")")\n')
    (tmp_path / "tools/data").touch()
    software = ["--project", ".", *(["--image", image()] if has_image else ["--python", sys.executable])]
    job = ctl("submit", "--hold", *software, "tools/step.sh").stdout.strip()
    done = ctl("run", "--like", job, "tools/step.sh")
    assert (done.stdout, "warning" in done.stderr) == ("first data step.sh\n", False)

    script.write_text(script.read_text().replace("first", "second"))
    assert "without your edits" in ctl("submit", "--like", job, *software, code=5).stderr
    done = ctl("run", "--like", job, *software, "tools/step.sh")
    assert (done.stdout, "warning" in done.stderr) == ("second data step.sh\n", False)


def test_a_python_script_that_is_named_again_has_the_python_and_the_modules_of_the_project(ctl, tmp_path):
    (tmp_path / "tools").mkdir()
    (tmp_path / "config.py").write_text("print('top')")
    (tmp_path / "tools/config.py").write_text("print('tools')")
    (tmp_path / "tools/fit.py").write_text("#!/nowhere/python3\nimport config\n")
    ctl("submit", "--hold", "--project", ".", "--python", sys.executable, "tools/fit.py")
    assert ctl("run", "--like", "last", "tools/fit.py").stdout == "tools\n"


def test_a_copy_without_its_image_needs_its_project_again(ctl, image, tmp_path):
    (tmp_path / "step").write_text("true")
    ctl("submit", "--hold", "--image", image(), "--project", ".", "true")
    assert "send the project again" in ctl("submit", "--like", "last", "--image", "", code=5).stderr


def test_a_copy_that_gets_an_image_stays_in_the_directory_of_the_host(ctl, tmp_path):
    layout = Layout(tmp_path / "image")
    layout.add_busybox("only", member(f"{tmp_path}/data"[1:], b"image\n"))
    (tmp_path / "data").write_text("host\n")
    ctl("run", "--cwd", ".", "cat", "data")
    assert ctl("run", "--like", "last", "--image", str(layout.path)).stdout == "host\n"


def test_a_copy_without_its_image_needs_a_command(ctl, image):
    ctl("submit", "--hold", "--image", image(cmd=["true"]))
    assert "needs a command" in ctl("submit", "--like", "last", "--image", "", code=5).stderr


def test_a_forecast_says_that_it_has_not_read_the_image(ctl, image):
    assert "which GPU driver" in ctl("submit", "--dry-run", "--gpus", "1", "--image", image(), "true").stdout


def test_a_copy_with_edits_keeps_an_image_whose_archive_is_gone(ctl, value, image, tmp_path):
    archive = image()
    (tmp_path / "step").write_text("exit 1")
    ctl("run", "--image", archive, "--project", ".", "--", "sh", "step", code=1)
    shutil.rmtree(archive)
    (tmp_path / "step").write_text("solver")
    advice = next(one["command"] for one in value("show", "last")["advice"] if "--like" in one["command"])
    assert "--image" not in advice
    assert ctl("run", *shlex.split(advice)[2:]).stdout == "system\n"
    for package in ("one==1,two", "One==2"):
        ctl("submit", "--hold", "--like", "last", "--with", package)
    assert value("show", "last")["asked"]["image"]["packages"] == ["two", "One==2"]


@pytest.mark.parametrize("cwd", ["/app", "/"])
def test_thousands_of_written_files_are_outputs_beside_an_input(client, image, tmp_path, cwd):
    (tmp_path / "table").write_text("table\n")
    line = "seq 6000 | sed s/$/.png/ | xargs touch"
    job = client.command(shell(line), image=image(), cwd=cwd, inputs=[tmp_path / "table"], outputs=["*.png"])
    assert files_of(job, tmp_path).keys() == {f"{number}.png" for number in range(1, 6001)}
    assert job.tasks()[0].left_files is None


@pytest.mark.parametrize("cwd", ["/app", "/"])
def test_empty_directories_caches_and_absolute_links_are_kept_but_no_mount_points(client, image, tmp_path, cwd):
    line = "mkdir -p hits repo/refs .cache; echo 1 >.cache/x; echo 9 >e9; ln -s ${PWD%/}/e9 best"
    client.command(shell(line), image=image(), cwd=cwd).wait(100).outputs(tmp_path / "got", everything=True)
    found = {str(path.relative_to(tmp_path / "got")) for path in (tmp_path / "got").rglob("*")}
    assert found == {"hits", "repo", "repo/refs", ".cache", ".cache/x", "e9", "best"}
    assert (tmp_path / "got/best").read_text() == "9\n"


def test_an_argument_of_the_given_entry_point_is_not_taken_for_a_missing_program(ctl, image, tmp_path):
    (tmp_path / "fit.sh").write_text("echo fitted")
    done = ctl("run", "--image", image(), "--entrypoint", "sh", "--cwd", ".", "--", "fit.sh")
    assert done.stdout == "fitted\n"
    assert "PATH" not in done.stderr


def test_a_killed_writer_of_an_output_in_the_image_fails_its_task(client, image):
    line = "cd /app; sh -c 'echo row; exec sleep 600' >table & until [ -s table ]; do :; done"
    job = client.command([IMAGE_COMMAND], image=image("workingdir=/app", cmd=shell(line)), outputs=["table"])
    assert "'table' may be cut" in job.wait(100).tasks()[0].error
