"""Each kept version of a checkpoint is listed and read file by file, by Python, `depalmactl` and HTTP."""

import json

import pytest

from depalma.errors import Rejected
from tests.system.calm import START_S, STEADY
from tests.system.resuming import shell

TWO_VERSIONS = "for n in 1 2; do echo weights $n >ckpt/w; echo row $n >>rows; depalmactl checkpoint; done"


@pytest.fixture(scope="module")
def cluster(start_cluster):
    made = start_cluster(masters=1, agents=1, slots=2, settings=STEADY, start_s=START_S)
    yield made
    assert made.stop() == []


def newest(job):
    checkpoint = job.tasks()[0].checkpoint
    return checkpoint and checkpoint.version


@pytest.mark.parametrize("state", ["running", "pruned", "failed", "succeeded"])
def test_every_version_is_listed_and_read_as_it_is_fetched(client, wait_until, tmp_path, state):
    end = {"failed": "exit 1", "succeeded": "echo weights 3 >ckpt/w"}.get(state, "exec sleep 600")
    job = shell(client, f"{TWO_VERSIONS}; {end}", outputs=["rows"])
    wait_until(lambda: newest(job) in (2, 3))
    if state == "pruned":
        client.post("/v1/tasks/prune", {"tasks": [f"{job.id}.0"]})
    (task,) = wait_until(job.tasks, lambda tasks: tasks[0].state == state)

    numbers = [version.version for version in task.checkpoint.versions]
    assert numbers == ([3, 2] if state == "succeeded" else [2, 1])
    for number in numbers:
        whole = job.checkpoint(tmp_path / str(number), version=number)
        fetched = {name: (whole / name).read_bytes() for name in ("w", ".depalma-outputs/rows")}
        assert job.files(checkpoint=number) == {name: len(content) for name, content in fetched.items()}
        assert {name: job.read_file(name, checkpoint=number) for name in fetched} == fetched
        assert fetched["w"] == b"weights %d\n" % number
    job.cancel()


def test_the_command_line_lists_a_version_and_prints_its_files(client, ctl):
    job = shell(client, f"{TWO_VERSIONS}; echo weights 3 >ckpt/w", outputs=["rows"]).wait(60)
    number = str(job.id)

    listed = ctl("show", number, "--report", "files", "--checkpoint-version", "2", "-o", "json").stdout
    assert [file["name"] for file in json.loads(listed)] == [".depalma-outputs/rows", "w"]
    assert ctl("result", number, "--file", "w", "--checkpoint-version", "2").stdout == "weights 2\n"
    assert ctl("result", number, "--file", "w", "--checkpoint").stdout == "weights 3\n"
    assert ctl("result", number, "--file", "rows").stdout == "row 1\nrow 2\n"
    assert "these are kept: 3, 2" in ctl("result", number, "--file", "w", "--checkpoint-version", "1", code=5).stderr
    assert "cannot be used with --file" in ctl("result", number, "--file", "w", "--output", "got", code=2).stderr
    assert "needs --report files" in ctl("show", number, "--checkpoint-version", "2", code=2).stderr
    assert job.read_file("w", checkpoint=2, limit_bytes=3) == b"wei"
    with pytest.raises(Rejected, match="no file 'rows'"):
        job.read_file("rows", checkpoint=2)


def test_a_task_without_a_checkpoint_has_no_version(client):
    with pytest.raises(Rejected, match="has no version 1; none is kept"):
        client.command(["true"]).wait(60).files(checkpoint=1)


def test_a_long_listing_comes_in_pages(client):
    job = shell(client, "cd ckpt; seq -w 10002 | xargs touch; ln -s 00001 0; ln -s 00001 z").wait(120)
    path = f"/v1/tasks/{job.id}.0/files?checkpoint=1"

    first, last = client.get(path), client.get(f"{path}&offset=10002")

    assert (len(first["files"]), first["links"], first["more"]) == (999, {"0": "00001"}, True)
    assert last == {"files": [{"name": "10002", "size_bytes": 0}], "links": {"z": "00001"}, "more": False}
    assert list(job.files(checkpoint=1)) == [f"{number:05}" for number in range(1, 10_003)]
