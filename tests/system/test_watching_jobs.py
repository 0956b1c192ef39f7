"""What a user who follows, cancels and retries jobs is told, on a real cluster."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, LocalCluster, Rejected
from depalma.client.routes import jobs
from depalma.ctl.commands.watching.wait import print_endings
from depalma.ctl.session import CliSession
from tests.system.one_master import small_cluster

__all__ = ["small_cluster"]
Ctl = Callable[..., Any]


def test_the_time_of_a_cancelled_scripts_programs_is_counted(client: Client) -> None:
    program = "import time\nwhile time.process_time() < 0.5: pass\nprint('busy', flush=True)\ntime.sleep(300)"
    job = client.command(["bash", "-c", f"{shlex.join([sys.executable, '-c', program])} | cat; true"])
    assert next(job.follow()).startswith("busy")
    job.cancel()
    (task,) = job.wait(60).tasks()
    assert task.cpu_s is not None
    assert task.cpu_s >= 0.5


def test_python_cancels_tasks_by_the_ids_of_the_command_line(client: Client) -> None:
    array, other = client.command(["true"], array=3, hold=True), client.command(["true"], hold=True)
    with pytest.raises(Rejected):
        client.cancel(f"{array.id}.0", 999_999)
    assert client.cancel(f"{array.id}.1", other) == [array.id, other.id]
    assert [task.state == "cancelled" for task in array.tasks()] == [False, True, False]
    assert client.cancel(array) == [array.id]


def test_a_retry_that_is_cancelled_at_once_fails(client: Client, ctl: Ctl, tmp_path: Path) -> None:
    first = client.command(["test", "-e", str(tmp_path / "mended")], hold=True)
    second = client.command(["true"], after=first.id)
    first.cancel()
    said = ctl("retry", str(second.id), code=5).stderr
    assert f"job {second.id} cannot run again" in said
    assert "retried" not in said
    (tmp_path / "mended").touch()
    ctl("retry", str(first.id))
    first.release()
    assert client.job(second.id).wait(60).state == "succeeded"


def test_tables_show_what_the_user_has_named_and_not_why_tasks_were_placed(ctl: Ctl) -> None:
    job = ctl("map", "-q", "--wait", "--header", ":", "echo loss={lr} >&3", ":::", "lr", "0.1", "0.2").stdout.strip()
    ranking = ctl("show", job, "--sort", "loss").stdout
    assert "lr=0.1" in ranking
    assert "_1" not in ranking
    assert "slots were free" not in ctl("show", job, "--tasks", "succeeded").stdout
    assert "slots were free" in ctl("why", f"{job}.0").stdout


def test_a_warning_names_its_job_if_several_were_awaited(
    client: Client, cluster: LocalCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    ids = [client.command(["true"]).wait(60).id for _ in range(2)]
    with closing(CliSession(masters=tuple(cluster.masters), token_file=cluster.token_file)) as session:
        views = [session.run(jobs.job(job)) for job in ids]
        views[1]["warnings"] = ["a save was dropped"]
        print_endings(session, views)
    assert f"warning: job {ids[1]}: a save was dropped" in capsys.readouterr().err


def test_a_copy_names_the_inputs_that_new_ones_replace(ctl: Ctl, tmp_path: Path) -> None:
    for name in ("data.csv", "settings.txt"):
        (tmp_path / name).touch()
    job = ctl("submit", "--wait", "--input", "data.csv", "--input", "settings.txt", "true").stdout.strip()
    (tmp_path / "settings.txt").write_text("edited")
    assert "replace the earlier ones (data.csv)" in ctl("run", "--like", job, "--input", "settings.txt").stderr
    assert "replace" not in ctl("run", "--like", job, "--input", "settings.txt", "--input", "data.csv").stderr
    assert "replace" not in ctl("run", "--like", job).stderr
