"""A task that is known to have dropped or cut a file fails, and no other task notices."""

import importlib
import os
import sys
from pathlib import Path

import pytest

from tests.system.one_master import small_cluster  # noqa: F401


def ended(job):
    (task,) = job.wait(100).tasks()
    return task


def test_a_write_above_fails_a_command_whose_files_can_still_be_fetched(client, tmp_path):
    job = client.command(["sh", "-c", r'echo 1 >../score; touch "../$(printf "r\351sultat")"'])
    task = ended(job)
    assert (task.state, task.error_code, task.attempt) == ("failed", "bad_outputs", 1)
    assert "above its scratch directory: ../r" in task.error
    with pytest.warns(UserWarning, match="has not succeeded"):
        assert (job.outputs(tmp_path / "got", 0) / "above-scratch/score").read_text() == "1\n"


def test_a_command_keeps_its_own_failure_unless_it_would_go_on(client):
    assert ended(client.command(["sh", "-c", "touch ../a; exit 3"])).error == "exit code 3"
    resuming = client.command(["sh", "-c", "touch ckpt/a ../a; exit 85"], checkpoint="ckpt", checkpoint_exit_code=85)
    assert (ended(resuming).error_code, ended(resuming).attempt) == ("bad_outputs", 1)


@pytest.mark.parametrize("isolate", [False, True])
def test_a_write_above_fails_only_its_own_call(client, isolate):
    def work(writes):
        assert not os.path.exists("../cache")
        if writes:
            Path("../cache").touch()

    job = client.map(work, [False, True, False, True], max_running=1, isolate=isolate).wait(100)
    assert [task.error_code for task in job.tasks()] == ["", "bad_outputs", "", "bad_outputs"]
    assert [task.state for task in job.tasks()] == ["succeeded", "failed"] * 2


def test_a_setup_that_writes_above_fails_every_call(client):
    class Cached:
        def setup(self):
            Path("../cache").touch()

        def __call__(self, item):
            return item

    job = client.map(Cached(), range(2), max_running=1).wait(100)
    assert ["../cache" in task.error for task in job.tasks()] == [True, True]


def test_neighbours_are_not_blamed(client, tmp_path, monkeypatch, wait_until):
    begun, called, host = tmp_path / "begun", tmp_path / "called", client.hosts()[0].name
    line = f"touch {begun}; until [ -e {called} ]; do sleep 0.05; done; test ! -e ../a"
    job = client.command(["sh", "-c", line], on_host=host)
    (tmp_path / "of_the_caller.py").write_text("def one():\n    return 1\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "of_the_caller", importlib.import_module("of_the_caller"))
    wait_until(begun.exists)
    assert client.submit(sys.modules["of_the_caller"].one).result(100) == 1
    assert ended(client.command(["touch", "../a"], on_host=host)).state == "failed"
    called.touch()
    assert (ended(job).state, job.logs(stream="stderr")) == ("succeeded", "")


@pytest.mark.parametrize(
    ("file", "end", "is_cut"),
    [("out/table", "", True), ("gpu.log", "", False), ("out/table", "kill $!", False)],
    ids=["writer", "monitor", "stopped by its script"],
)
def test_a_killed_writer_fails_its_task_if_it_wrote_an_output(client, file, end, is_cut):
    line = f"mkdir out; sh -c 'echo row; exec sleep 600' >{file} & until [ -s {file} ]; do :; done; {end}"
    job = client.command(["sh", "-c", line], outputs=["out"])
    task = ended(job)
    assert (task.state, task.error_code) == (("failed", "bad_outputs") if is_cut else ("succeeded", ""))
    assert ("'out/table' may be cut" in task.error) == is_cut
    assert (task.warnings, job.logs(stream="stderr")) == ((), "")


@pytest.mark.parametrize("options", [{"outputs": ["model"]}, {"outputs": ["m*"]}, {"checkpoint": "model"}])
def test_a_link_that_leads_out_fails_its_task(client, options):
    task = ended(client.command(["sh", "-c", "mkdir -p model; touch model/a; ln -s /etc/passwd model/w"], **options))
    assert (task.state, task.error_code) == ("failed", "bad_outputs")
    assert "w' (a link that leads out of the directory)" in task.error


def test_an_absolute_link_within_the_directory_is_kept(client, tmp_path):
    job = client.command(["sh", "-c", "echo 1 >ckpt/a; ln -s $PWD/ckpt/a ckpt/b"], checkpoint="ckpt", outputs=["ckpt"])
    assert ended(job).state == "succeeded"
    assert os.readlink(job.outputs(tmp_path / "out") / "ckpt/b") == os.readlink(job.checkpoint(tmp_path / "c") / "b")
