"""Going on from what a job left, and finding out why it failed, on a real cluster."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, LocalCluster, Rejected
from depalma.client.http.transport import Request

Ctl = Callable[..., Any]
EPOCH = "echo epoch >> ckpt/log; wc -l < ckpt/log"


def test_a_training_goes_on_from_its_checkpoint(ctl: Ctl, client: Client) -> None:
    assert ctl("run", "--name", "ck", "--checkpoint", "ckpt", EPOCH).stdout == "1\n"
    first = client.job("ck").id
    afresh = ctl("run", "--like", "ck")
    assert afresh.stdout == "1\n"
    assert f"starts afresh; to go on where job {first} ended, add: --checkpoint ckpt=job:{first}" in afresh.stderr
    resumed = ctl("run", "--like", "ck", "--checkpoint", "ckpt=job:ck", f"{EPOCH}; echo more")
    assert resumed.stdout == "2\nmore\n"
    assert "note" not in resumed.stderr
    assert client.submit_like("ck", checkpoint="ckpt=job:ck", after="ck").wait(60).logs() == "3\nmore\n"
    detached = int(ctl("run", "--like", "ck", "--detach").stdout)
    assert client.job(detached).wait(60).view().asked.terminal == "detached"
    plain = client.command(["true"])
    with pytest.raises(Rejected, match="was submitted without --checkpoint"):
        client.command(["true"], checkpoint=f"ckpt=job:{plain.id}")


def test_a_graph_passes_a_checkpoint_on(ctl: Ctl, client: Client, tmp_path: Path) -> None:
    jobs = [
        f"one: {{command: '{EPOCH}', checkpoint: ckpt}}",
        f"two: {{command: '{EPOCH}', checkpoint: 'ckpt=job:one'}}",
    ]
    (tmp_path / "graph.yaml").write_text("\n  ".join(["jobs:", *jobs]))
    ctl("submit", "--wait", "-f", "graph.yaml")
    assert client.job("two").logs() == "2\n"


def test_a_failure_shows_its_cause_and_retry_tells_of_edits(ctl: Ctl, client: Client, tmp_path: Path) -> None:
    (tmp_path / "a.py").write_text("1 / 0")
    ctl("run", "--project", ".", "--python", sys.executable, "--", "python", "a.py", code=1)
    job = client.job("a.py")
    cause = "ZeroDivisionError: division by zero"
    assert client.jobs(name="a.py")[0].cause == cause
    why = ctl("why", "a.py").stdout
    assert why.splitlines()[0].endswith(cause)
    assert "exit code 1: exit code 1" not in why
    assert job.view().advice[0].command in why

    (tmp_path / "a.py").touch()
    assert "snapshot" not in ctl("retry", "a.py").stderr
    client.job(job.id).wait(60)
    assert client.job(job.id).view().paused_s > 0
    (tmp_path / "a.py").write_text("print('mended')")
    assert "has changed since (a.py)" in ctl("submit", "--like", "a.py").stderr
    advised = ctl("retry", str(job.id)).stderr.partition("for your edits: depalmactl submit ")[2]
    assert ctl("run", *advised.split()).stdout == "mended\n"


def test_a_name_means_the_callers_newest_job(ctl: Ctl, value: Ctl, client: Client) -> None:
    names = ("lr0.1", "lr0.1", "lr0", "my run*", "my runs")
    _, newest, short, starred, _ = (client.command(["true"], name=name, hold=True).id for name in names)
    assert client.request(Request("GET", "/v1/tasks/lr0.1.0")).json()["job"] == newest
    client.command(["true"], name="lr0.1", user="somebody-else", hold=True)
    assert value("show", "lr0.1")["id"] == newest
    assert value("show", "lr0.0")["id"] == f"{short}.0"
    assert "you have no job named 'lr9'" in ctl("cancel", "lr0", "lr9", code=3).stderr
    assert value("cancel", "lr0.1,my run*")["cancelled"] == [newest, starred]
    assert client.cancel("lr0") == [short]


def test_the_command_of_a_sweep_is_shown_as_typed_and_can_be_changed(ctl: Ctl, client: Client) -> None:
    ctl("map", "--name", "grid", "echo {1} and {2}", ":::", "a;b", ":::", "c")
    assert client.job("grid").view().command_line == "echo {1} and {2}"
    ctl("submit", "--like", "grid", "--", "echo", "{2}", "or", "{1}")
    assert client.job("grid").wait(60).logs() == "c or a;b\n"


@pytest.mark.parametrize("start", ["with Client() as client:", "if client := Client():"])
def test_ctrl_c_names_the_jobs_that_go_on(start: str, environment: dict[str, str], client: Client) -> None:
    program = f"""
import signal
from depalma import Client
signal.signal(signal.SIGINT, signal.default_int_handler)
{start}
    client.command(["true"]).wait()
    print(client.map(abs, [1, 2], hold=True).id)
    signal.raise_signal(signal.SIGINT)
"""
    done = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True, timeout=60, check=False
    )
    job = int(done.stdout)
    told = [line for line in done.stderr.splitlines() if line.startswith("depalma:")]
    assert told == [f"depalma: job {job} goes on: depalmactl cancel {job}"]
    assert client.cancel(job) == [job]


def test_the_version_of_a_waiting_job_outlives_newer_ones_rm_and_the_leader(
    client: Client, cluster: LocalCluster, wait_until: Ctl
) -> None:
    save = "head -c 2000000 /dev/urandom > ckpt/weights; depalmactl checkpoint >&2; cksum ckpt/weights; exit 1"
    first = client.command(["sh", "-c", save], checkpoint="ckpt").wait(60)
    checksum = first.logs(stream="stdout")
    second = client.command(["cksum", "ckpt/weights"], checkpoint=f"ckpt=job:{first.id}", hold=True)
    with pytest.raises(Rejected, match=f"job {second.id} has not ended, and needs"):
        client.remove_jobs(first)
    first.retry()
    superseded = first.wait(60).view().checkpoint.digest
    first.retry(retries=1)
    first.wait(60)

    def is_freed() -> bool:
        try:
            client.request(Request("GET", f"/v1/blobs/{superseded}"))
        except Rejected:
            return True
        return False

    wait_until(is_freed)
    cluster.kill(cluster.leader())
    second.release()
    assert second.wait(60).logs() == checksum


def test_one_task_of_a_failed_sweep_runs_again(ctl: Ctl, client: Client, tmp_path: Path) -> None:
    line = f"test {{1}} = good || exit 1; echo {{1}} {{#}} $DEPALMA_TASK_INDEX; {EPOCH}"
    ctl("map", "--name", "rates", "--checkpoint", "ckpt", line, ":::", "bad", "good", "bad")
    assert client.job("rates").wait(60).state == "failed"
    again = ctl("run", "--like", "rates.1")
    assert again.stdout == "good 2 1\n1\n"
    advised = again.stderr.partition("ended, add: ")[2].splitlines()[0]
    assert ctl("run", "--like", "rates.1", *advised.split()).stdout == "good 2 1\n2\n"

    (tmp_path / "gaps.sh").write_text("#!/bin/sh\n#SBATCH --array=1,2,7\necho $SLURM_ARRAY_TASK_ID")
    ctl("submit", "--hold", "gaps.sh")
    assert ctl("run", "--like", "gaps.sh.2").stdout == "7\n"
    client.cancel("gaps.sh")


def test_one_call_of_a_map_runs_again_with_its_data(client: Client) -> None:
    job = client.map(len, [None, bytes(3_000_000), bytes(2_000_000)]).wait(60)
    assert list(client.submit_like(f"{job.id}.2").results()) == [2_000_000]


def test_exec_says_how_to_get_a_missing_program(ctl: Ctl, client: Client) -> None:
    job = client.command(["sleep", "600"])
    client.request(Request("GET", f"/v1/jobs/{job.id}?until=started&wait=30s"))
    assert f"exec {job.id} -- pip install" in ctl("exec", str(job.id), "--", "no-such-board", code=127).stderr
    client.cancel(job)


def test_forward_names_the_job_of_a_colleague(ctl: Ctl, client: Client) -> None:
    job = client.command(["sleep", "600"], name="llm", user="ann", ports=["api"], share=["all"])
    client.request(Request("GET", f"/v1/jobs/{job.id}?until=started&wait=30s"))
    assert f"give its number: {job.id} (of 'ann')" in ctl("forward", "llm", code=3).stderr
    client.cancel(job)
