"""`--keep` stores the files that tasks leave, whenever it is set, so that they outlive their host."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, LocalCluster
from depalma.errors import Rejected
from tests.system.calm import START_S, STEADY

Call = Callable[..., Any]

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster]) -> Iterator[LocalCluster]:
    with start_cluster(masters=3, agents=3, slots=2, settings=STEADY, start_s=START_S) as made:
        yield made


def shell(client: Client, line: str, **options: Any) -> Any:
    return client.command(["sh", "-c", line], **{"on_host": "h1", **options})


def remove_left_files(cluster: LocalCluster, job: int) -> None:
    for directory in Path(cluster.directory).glob(f"*/output/{job}/*.files"):
        shutil.rmtree(directory)


def files_in(directory: Path) -> dict[str, str]:
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


def stays(client: Client, job: Any) -> dict[str, str]:
    return {one.things: one.how_long for one in client.job(job.id).view().lifetimes}


def test_a_task_has_stored_its_files_when_it_succeeds(client: Client, tmp_path: Path, wait_until: Call) -> None:
    early = shell(client, "echo 1 >model", keep=True)
    queued = shell(client, "echo 1 >model", hold=True)
    running = shell(client, f"echo 1 >model; until [ -e {tmp_path}/go ]; do sleep 0.05; done")
    wait_until(lambda: running.view().state, lambda state: state == "running")
    client.set_jobs(queued, running, keep=True)
    client.release(queued)
    (tmp_path / "go").touch()

    for job in (early, queued, running):
        assert job.wait(60).state == "succeeded"
        if job is running:  # Its host may have heard of `keep` too late, and then the leader stores the files.
            wait_until(lambda: stays(client, running), lambda things: "outputs" in things)
        assert stays(client, job).keys() == {"outputs", "logs"}
        assert files_in(job.outputs(tmp_path / str(job.id))) == {"model": "1\n"}


def test_keeping_an_ended_job_stores_the_files_of_each_task(
    cluster: LocalCluster, client: Client, ctl: Call, tmp_path: Path
) -> None:
    line = 'echo "$DEPALMA_TASK_INDEX" >model; echo w >ckpt/w'
    job = shell(client, line, array=3, checkpoint="ckpt", on_host="").wait(60)
    assert "warning" not in ctl("set", str(job.id), "--keep").stderr
    remove_left_files(cluster, job.id)

    expected = {
        f"{task}/{name}": text for task in range(3) for name, text in (("model", f"{task}\n"), ("ckpt/w", "w\n"))
    }
    ctl("result", str(job.id), "--output", str(tmp_path / "got"))
    client.add_data("models", f"job:{job.id}")
    assert files_in(tmp_path / "got") == files_in(client.get_data("models", tmp_path / "data")) == expected
    reader = shell(client, "cat in/2/model", inputs=[f"job:{job.id}=in"], keep=True).wait(60)
    assert reader.logs() == "2\n"
    client.set_jobs(job, keep=False)
    assert f"as long as job {reader.id} is kept" in ctl("show", str(job.id)).stdout


def test_named_outputs_are_all_that_is_stored(client: Client) -> None:
    job = shell(client, "echo 1 >model; echo 2 >litter", outputs=["model"], keep=True).wait(60)
    assert stays(client, job).keys() == {"outputs", "left files, logs"}


def test_files_that_cannot_be_kept_fail_clearly(cluster: LocalCluster, client: Client) -> None:
    gone = shell(client, "echo 1 >model").wait(60)
    remove_left_files(cluster, gone.id)
    with pytest.raises(Rejected, match=f"job {gone.id} is kept, but .* have been removed") as refusal:
        client.set_jobs(gone, keep=True)
    assert refusal.value.code == "files_not_stored"
    assert stays(client, gone)["left files"].startswith("not kept")


@pytest.mark.parametrize("is_late", [False, True])
def test_links_cost_a_kept_job_no_file(client: Client, tmp_path: Path, is_late: bool) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data/rows").write_text("1\n")
    client.add_data("rows", tmp_path / "data")
    line = "ln -s /etc/passwd log; mkdir work; ln -s ../rows/rows work/in; cat work/in >model"
    job = shell(client, line, data=["rows"], keep=not is_late).wait(60)
    client.set_jobs(job, keep=True)

    got = job.outputs(tmp_path / "got")
    assert (job.state, files_in(got)) == ("succeeded", {"model": "1\n"})
    assert str((got / "log").readlink()) == r"a link to '\etc\passwd'"
    assert shell(client, "cat in/log", inputs=[f"job:{job.id}=in"]).wait(60).state == "failed"


def test_a_host_is_not_removed_before_the_files_of_kept_jobs_are_stored(
    cluster: LocalCluster, client: Client, ctl: Call, tmp_path: Path, wait_until: Call
) -> None:
    failed = shell(client, "echo 1 >model; exit 1", keep=True, on_host="h3").wait(60)
    wait_until(lambda: stays(client, failed), lambda things: "outputs" in things)
    late, gone = (shell(client, "echo 2 >model", on_host="h3").wait(60) for _ in range(2))
    remove_left_files(cluster, gone.id)
    cluster.kill("h3", signal.SIGTERM)
    with pytest.raises(Rejected, match="h3, which has them, does not answer"):
        client.set_jobs(late, gone, keep=True)
    assert "files of kept jobs that are not stored" in ctl("host", "remove", "h3", code=None).stderr

    cluster.restart("h3")
    wait_until(lambda: client.host("h3").state, lambda state: state == "up")
    leader = cluster.leader()
    cluster.kill(leader)  # The next one finds by itself what is left to do.
    wait_until(lambda: stays(client, late), lambda things: "outputs" in things)
    cluster.restart(leader)
    ctl("host", "drain", "h3", "--wait")
    ctl("host", "remove", "h3")

    with pytest.warns(UserWarning, match="has not succeeded"):
        assert files_in(failed.outputs(tmp_path / "failed", 0)) == {"model": "1\n"}
    assert files_in(late.outputs(tmp_path / "late", everything=True)) == {"model": "2\n"}


def test_a_full_store_is_named_and_a_backup_has_what_fitted(fresh_cluster: Call, tmp_path: Path) -> None:
    settings = {**STEADY, "master_data_bytes": 7 * 2**20, "host_data_bytes": 7 * 2**20, "backup_every_s": 0}
    cluster = fresh_cluster(masters=1, agents=2, slots=1, settings=settings)
    with cluster.client() as client:
        small, large = (shell(client, f"head -c {size}M /dev/urandom >model").wait(60) for size in (3, 12))
        client.set_jobs(small, keep=True)
        with pytest.raises(Rejected, match=f"job {large.id} is kept, but .* cannot be stored"):
            client.set_jobs(large, keep=True)
        assert (large.outputs(tmp_path / "large") / "model").stat().st_size == 12 * 2**20
        gone = shell(client, "echo 1 >model").wait(60)
        remove_left_files(cluster, gone.id)
        with pytest.raises(Rejected, match="have been removed"):
            client.set_jobs(gone, keep=True)
    (tmp_path / "backup").mkdir()
    words = ["--masters", cluster.masters[0], "--token-file", str(cluster.token_file), "snapshot", "save", "--blobs"]
    argv = [sys.executable, "-m", "depalma.ctl", *words, str(tmp_path / "backup/state")]
    saved = subprocess.run(argv, capture_output=True, text=True, check=False)
    # No backup can have the files that are gone, so only the others make it fail.
    assert saved.returncode == 1
    assert f"lacks data of kept job {large.id}, and has all the rest: files of a kept job" in saved.stderr
    assert sum(path.stat().st_size for path in (tmp_path / "backup").rglob("*") if path.is_file()) > 3 * 2**20
