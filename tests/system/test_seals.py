"""A task with `--reuse` can read only what counts. Neither its cluster nor its data is in /dev/shm, which is open."""

from __future__ import annotations

import json
import linecache
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from depalma import JobFailed
from tests.system.calm import CALM, START_S


@pytest.fixture(scope="module")
def top():
    with tempfile.TemporaryDirectory(dir="/var/tmp", prefix="a-long-name-leaves-no-room-for-sockets-") as name:
        yield Path(name)


@pytest.fixture(scope="module")
def cluster(start_cluster, top):
    (top / "software").mkdir()
    settings = CALM | {"software_folders": [str(top / "software")]}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SETTING_OF_THE_AGENT", "1")
        made = start_cluster(masters=1, agents=1, slots=2, directory=top / "lab", settings=settings, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture
def data(top):
    return Path(tempfile.mkdtemp(dir=top))


def reused(job):
    assert job.wait(60).state == "succeeded", (job.tasks()[0].error, job.logs(stream="stderr"))
    return [bool(task.reused_from) for task in job.tasks()]


def test_a_sheet_with_absolute_paths_runs_only_the_rows_whose_files_have_changed(ctl, data, tmp_path):
    for name in "ab":
        (data / name).write_text(f"{name}\n")
    (tmp_path / "sheet.csv").write_text(f"sample,file,mate\none,{data}/a,\ntwo,{data}/b,{data}/a\n")
    count = "--reuse", "-k", "--csv", "sheet.csv", "cat {file}"

    said = ctl("map", *count, code=1).stderr
    assert "Permission denied" in said
    assert "it was sealed by --reuse" in said
    assert "--reads PATH" in said

    count = "--reads", "{file}", "--reads", "{mate}", *count
    assert ctl("map", *count).stdout == "a\nb\n"
    (data / "b").write_text("B\n")
    again = ctl("map", *count)
    assert (again.stdout, "1 reused" in again.stderr) == ("a\nB\n", True)
    assert f"there are changes in the path {data}/b" in ctl("why", "last").stdout

    assert "2 reused" in ctl("submit", "--like", "last", "--reads", "{file}", "--reads", "{mate}", "--wait").stderr

    said = ctl("map", "--reuse", "--reads", "{}", "-k", "cat {}", ":::", "a", f"{data}/c/d", code=1).stderr
    assert "the path a of --reads is not absolute" in said
    assert f"the path {data}/c/d does not exist on this host" in said


def test_a_directory_counts_by_all_names_sizes_and_times_below_it(client, data):
    def run():
        return reused(client.command(["ls", "-R", str(data)], reuse=True, reads=data))

    (data / "deep").mkdir()
    file = data / "deep" / "file"
    file.write_text("1")
    assert (run(), run()) == ([False], [True])
    for edit in (
        lambda: os.utime(file, ns=(1, 1)),
        lambda: (file.write_text("22"), os.utime(file, ns=(1, 1))),
        lambda: file.rename(file.with_name("other")),
        lambda: file.symlink_to("other"),
    ):
        edit()
        assert run() == [False]
    (data / "__pycache__").mkdir()
    assert run() == [True]


def test_the_targets_of_links_are_read_and_count(client, data):
    def run(path):
        job = client.command(["sh", "-c", f"cat {data}/study/*/file"], reuse=True, reads=path)
        return *reused(job), job.logs()

    for name in ("study", "v1", "v2"):
        (data / name).mkdir()
    for name in ("v1", "v2"):  # They have the same size and time, as after unpacking.
        (data / name / "file").write_text(name)
        os.utime(data / name / "file", ns=(1, 1))
    (data / "current").symlink_to("v1")
    (data / "study" / "batch").symlink_to(data / "current")
    (data / "study" / "loop").symlink_to(".")

    assert (run(data / "study"), run(data / "study")) == ((False, "v1"), (True, "v1"))
    (data / "current").unlink()
    (data / "current").symlink_to("v2")
    assert run(data / "study") == (False, "v2")
    (data / "v2" / "file").write_text("edited")
    assert run(data / "study") == (False, "edited")


def test_the_absence_of_a_file_counts(client, data):
    def run():
        job = client.command(["sh", "-c", f"cat {data}/mask || echo none"], reuse=True, reads=data / "mask")
        return *reused(job), job.logs()

    assert (run(), run()) == ((False, "none\n"), (True, "none\n"))
    (data / "mask").write_text("mask")
    assert run() == (False, "mask")


def test_a_closed_directory_of_a_search_path_is_not_passed_over(client, data):
    job = client.command(["true"], reuse=True, env={"PYTHONPATH": f"/none:{data}"})
    assert (job.wait(60).state, job.tasks()[0].attempt) == ("failed", 1)
    assert f"{data} is on a search path of the job" in job.tasks()[0].error
    assert reused(client.command(["true"], reuse=True, env={"PYTHONPATH": str(data)}, reads=data)) == [False]


@pytest.mark.parametrize("kind", ["command", "function"])
def test_a_task_fails_if_its_path_changes_before_it_starts_or_while_it_runs(client, data, kind, wait_until):
    (data / "file").write_text("old")
    words = ["sh", "-c", f"until grep -q new {data}/file; do sleep 0.01; done"]
    options = {"reuse": True, "reads": data, "cpus": 2}

    def submit(*more):
        if kind == "command":
            return client.command([*words, *more], **options)
        return client.map("subprocess:check_call", [[*words, *more]], **options)

    running = submit()
    wait_until(lambda: running.tasks()[0].state == "running" and client.ps(running.id).processes)
    client.drain_host("h1")
    waiting = submit("another")
    wait_until(lambda: "drain" in waiting.why())
    (data / "file").write_text("new")
    assert running.wait(60).state == "failed"
    client.undrain_host("h1")

    assert waiting.wait(60).state == "failed"
    assert f"the path {data} has changed while the task ran" in running.tasks()[0].error
    assert f"the path {data} has changed since the task was compared" in waiting.tasks()[0].error
    assert reused(submit()) == [False]


def test_a_worker_remembers_nothing_of_files_that_have_changed(client, data):
    with client.executor(reuse=True, in_scratch=True, reads=data, cpus=2) as executor:
        for text in ("one\n", "other\n", "third\n"):
            (data / "file").write_text(text)
            assert executor.submit(linecache.getlines, f"{data}/file").result(60) == [text]
    with pytest.raises(JobFailed, match="PermissionError"):
        list(client.map("os:listdir", [str(data)], reuse=True).results(60))


def test_a_shared_python_counts_by_itself(client, data):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", data / "venv"], check=True)
    module = next((data / "venv").glob("lib/*/site-packages")) / "lab.py"

    def run():
        job = client.command(["python", "-m", "lab"], python=str(data / "venv/bin/python"), reuse=True)
        return *reused(job), job.logs()

    module.write_text("print(1)")
    assert (run(), run()) == ((False, "1\n"), (True, "1\n"))
    module.write_text("print(2)")
    assert run() == (False, "2\n")


def test_a_task_has_software_devices_and_places_of_its_own(ctl, client, top, data, tmp_path):
    (top / "software" / "tool").write_text("#!/bin/sh\necho tool\n")
    (top / "software" / "tool").chmod(0o755)
    (data / "table").write_text("table\n")
    ctl("data", "add", "tables", str(data))
    (tmp_path / "stdin").write_text("x" * 100_000)
    program = (
        "import multiprocessing, depalma; assert multiprocessing.Pool(1).map(abs, [-1]) == [1]; depalma.report(a=1)"
    )
    line = f"""
        test -z "$(ls -A ~ $TMPDIR/ | grep left)$SETTING_OF_THE_AGENT"; touch ~/left $TMPDIR/left
        {top}/software/tool; cat tables/table; wc -c /dev/stdin; head -c 1 /dev/urandom > /dev/null
        getent hosts localhost > /dev/stderr; mkdir a; touch a/b; mv a/b $TMPDIR; {sys.executable} -c '{program}'
        echo 1 > ckpt/state; depalmactl checkpoint
    """
    options = "--data", "tables", "--stdin", "stdin", "--checkpoint", "ckpt", "--memory", "1G", "--cpus", "2"
    for number in "12":
        printed = ctl("run", "--reuse", *options, "--env", f"RUN={number}", "--env", "HOME=/", line).stdout
        assert printed == "tool\ntable\n100000 /dev/stdin\n"
    assert json.loads(ctl("-o", "json", "show", "last.0").stdout)["progress"]["values"] == {"a": 1}
    assert not list(top.glob("lab/h1/scratch/*/task.*/left"))


def test_what_is_run_inside_a_task_is_sealed_too(ctl, client, data, wait_until):
    (data / "file").write_text("1")
    job = client.command(["sh", "-c", "touch ~/mine; until [ -e ~/done ]; do sleep 0.01; done"], reuse=True)
    wait_until(lambda: client.ps(job.id).processes)
    assert "Permission denied" in ctl("exec", str(job.id), "--", "cat", f"{data}/file", code=1).stderr
    ctl("exec", str(job.id), "--", "sh", "-c", "until mv ~/mine ~/done; do sleep 0.01; done", code=None)
    assert reused(job) == [False]


def test_a_failure_before_a_pipe_is_not_kept_as_a_success(ctl):
    ctl("run", "--reuse", "false | tee log", code=1)


def test_a_result_of_an_empty_stdin_does_not_stand_for_one_that_was_not_sent(environment):
    def count(**stdin):
        words = [sys.executable, "-m", "depalma.ctl", "run", "--reuse", "wc -l"]
        return subprocess.run(words, env=environment, capture_output=True, check=False, **stdin).returncode

    assert (count(stdin=subprocess.DEVNULL), count(input=b"1\n")) == (0, 1)


def test_stamps_wait_for_a_host_and_outlast_the_leader(cluster, client, data, wait_until):
    def submit(*words):
        return client.command(["ls", str(data), *words], reuse=True, reads=data)

    assert reused(submit()) == [False]
    client.drain_host("h1")
    compared = submit("-l")
    wait_until(lambda: "drain" in compared.why())
    cluster.kill("h1")
    cluster.restart("m1")
    waiting = submit()
    assert "has to look at the paths that it reads" in waiting.why()
    cluster.restart("h1", wait_s=0)
    assert reused(waiting) == [True]

    (data / "new").touch()
    client.undrain_host("h1")
    assert compared.wait(60).state == "failed"
    assert "has changed since the task was compared" in compared.tasks()[0].error


def test_a_module_finds_the_files_beside_it_that_are_read(environment, data):
    """The two directories have equal modules, so only their paths tell the calls apart."""
    module = "import pathlib\ndef read(_):\n    return pathlib.Path(__file__).with_name('value').read_text()\n"
    script = "import depalma, lab; print(*depalma.Client().map(lab.read, [0], reuse=True, reads='..').results())"
    for name in "ab":
        (data / name).mkdir()
        (data / name / "lab.py").write_text(module)
        (data / name / "value").write_text(name)
    for name in "ab":
        printed = subprocess.check_output([sys.executable, "-c", script], cwd=data / name, env=environment, text=True)
        assert printed == f"{name}\n"
    done = subprocess.run(
        [sys.executable, "-c", script.replace(", reads='..'", "")],
        cwd=data / "a",
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "which therefore has no __file__" in done.stderr
