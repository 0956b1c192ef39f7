"""One of two hosts goes bad in each way, on a real ext4 of its own. Only the GPU driver is a stand-in."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from chaos import shifted_clock
from depalma import Client, LocalCluster
from depalma.model import HostView
from tests.support.gpus import GPU_IS_LOST, Device, Nvml
from tests.system.calm import CALM, START_S
from tests.system.conftest import Ctl, _wait_until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


def run(*argv: str | Path) -> None:
    subprocess.run(argv, check=True, capture_output=True)


class BadHost:
    """The agent h1, with a disk, a home directory and programs of its own."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster, self.disk, self.home = cluster, cluster.directory / "h1", cluster.directory / "home"
        (self.home / "data/set").mkdir(parents=True)
        (self.home / "env").symlink_to(sys.prefix)

    def put(self, name: str, text: str) -> None:
        (self.home / "new").write_text(text)
        (self.home / "new").chmod(0o755)
        (self.home / "new").rename(self.home / name)

    def start(self, **variables: str) -> None:
        variables |= {"HOME": str(self.home), "PATH": f"{self.home}:/usr/bin:/bin"}
        argv = ["-m", "depalma.remote", "--config", f"{self.cluster.directory}/cluster.yaml", "--name", "h1"]
        with open(self.home / "log", "ab") as log:
            self.agent = subprocess.Popen(
                [f"{self.home}/env/bin/python", *argv], env=os.environ | variables, stderr=log
            )

    def stop(self) -> None:
        self.agent.terminate()
        self.agent.wait(60)

    def becomes(self, state: str, *words: str) -> HostView:
        def look() -> HostView:
            time.sleep(0.1)
            return client.hosts()[0]

        with self.cluster.client() as client:
            return _wait_until(look, lambda host: host.state == state and all(each in host.reason for each in words))

    def fill(self, size_bytes: int) -> None:
        """Adds files of a size until nothing more fits."""
        with contextlib.suppress(OSError):
            (self.disk / "filler").mkdir(exist_ok=True)
            for number in count():
                (self.disk / f"filler/{size_bytes}.{number}").write_bytes(bytes(size_bytes))

    def leave_free(self, size_bytes: int) -> None:
        """Takes all other space, when the agent has taken its reserve. A write that does not fit may take nothing."""
        last = self.disk / "reserve/15"
        _wait_until(lambda: last.exists() and last.stat().st_size)
        (self.disk / "filler").mkdir(exist_ok=True)
        (self.disk / "filler/large").write_bytes(bytes(shutil.disk_usage(self.disk).free - size_bytes))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    home = tmp_path_factory.mktemp("home")
    (home / "data/set").mkdir(parents=True)
    (home / "interpreter").symlink_to("/bin/sh")
    (home / "only_on_h2.py").touch()
    checks = {"health": "! cat ~/trouble", "health_folders": ["~/data"], "health_interval_s": 1}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOME", str(home))
        for name in ("PATH", "PYTHONPATH"):
            patch.setenv(name, str(home), prepend=":")
        made = LocalCluster(masters=1, agents=2, slots=2, settings=CALM | checks, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture(scope="module")
def bad_host(cluster: LocalCluster) -> Iterator[BadHost]:
    cluster.kill("h1", signal.SIGTERM)
    host, image = BadHost(cluster), cluster.directory / "image"
    run("mkfs.ext4", "-q", "-m", "0", "-N", "600", image, "24M")
    run("mount", "-o", "loop", image, host.disk)
    try:
        yield host
    finally:
        run("umount", "-l", host.disk)
    said = (host.home / "log").read_text()
    assert "Traceback" not in said, said


@pytest.fixture
def h1(bad_host: BadHost) -> Iterator[BadHost]:
    bad_host.start()
    try:
        bad_host.becomes("up")
        yield bad_host
    finally:
        bad_host.stop()
        shutil.rmtree(bad_host.disk / "filler", ignore_errors=True)


def hosts_of(job: Any) -> set[str]:
    tasks = job.wait(60).tasks()
    assert {task.state for task in tasks} == {"succeeded"}, tasks
    return {task.host for task in tasks}


def test_a_full_disk_is_known_before_and_shown_everywhere(h1: BadHost, client: Client, ctl: Ctl) -> None:
    h1.leave_free(100_000)
    h1.becomes("suspect", "unhealthy (disk)", "is full")
    h1.fill(1024)
    assert hosts_of(client.command(["sh", "-c", "test $DEPALMA_ATTEMPT = 1 && echo a > f"], array=12)) == {"h2"}
    pinned = client.command(["true"], on_host="h1")
    assert "is full" in ctl("host", "ls").stdout
    assert "it gets no work" in ctl("doctor", code=1).stdout
    assert "are unhealthy: 1 (h1: suspect: unhealthy (disk)" in ctl("why", str(pinned.id)).stdout
    assert any(each.kind == "host.suspect" and "is full" in str(each.detail) for each in client.events())
    token = {"Authorization": f"Bearer {Path(h1.cluster.token_file).read_text().strip()}"}
    with urllib.request.urlopen(urllib.request.Request(f"{h1.cluster.masters[0]}/metrics", headers=token)) as answer:
        assert b'depalma_host_unhealthy{host="h1",check="disk"} 1' in answer.read()
    shutil.rmtree(h1.disk / "filler")
    assert hosts_of(pinned) == {"h1"}


@pytest.mark.parametrize(("name", "how"), [("scratch", "link"), ("staged", "bind mount")])
def test_a_host_whose_files_cannot_be_renamed_gets_no_work(h1: BadHost, client: Client, ctl: Ctl, name, how) -> None:
    part, elsewhere = h1.disk / name, h1.home / "large disk"
    h1.stop()
    part.mkdir(exist_ok=True)
    with contextlib.ExitStack() as repairs:
        if how == "link":
            part.symlink_to(shutil.move(part, elsewhere))
            repairs.callback(shutil.move, elsewhere, part)
            repairs.callback(part.unlink)
        else:
            run("mount", "--bind", part, part)
            repairs.callback(run, "umount", "-l", part)
        h1.start()
        h1.becomes("suspect", "unhealthy (disk)", f"{part} is on another file system")
        assert hosts_of(client.command(["sh", "-c", "echo a > f"], array=4)) == {"h2"}
        assert "another file system" in ctl("doctor", code=1).stdout
        h1.stop()
    h1.start()
    assert hosts_of(client.command(["sh", "-c", "echo a > f"], on_host="h1")) == {"h1"}


def test_an_agent_starts_without_inodes_and_says_so(h1: BadHost) -> None:
    _wait_until((h1.disk / "reserve/15").exists)
    h1.stop()
    h1.fill(0)
    h1.start()
    _wait_until(lambda: not (h1.disk / "reserve").exists())
    h1.becomes("up")
    h1.fill(1)
    h1.becomes("suspect", "inodes free")


def test_the_agents_own_files_go_first_and_no_more_than_needed(h1: BadHost) -> None:
    files = [h1.disk / name for name in (f"blobs/cache/{'a' * 64}", "output/900/0.1.out", "output/901/0.1.out")]
    for file, size_bytes, age_s in zip(files, (1000, 4 << 20, 1000), (0, 9000, 8000), strict=True):
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(bytes(size_bytes))
        os.utime(file, (time.time() - age_s,) * 2)
    h1.leave_free(100_000)
    _wait_until((h1.disk / "output/gone").exists)
    h1.becomes("up")
    assert [file.exists() for file in files] == [False, False, True]


def test_script_directory_and_python(h1: BadHost) -> None:
    h1.put("trouble", "checking\nthe fan stands still\n")
    h1.becomes("suspect", "(script): settings.health: the fan stands still")
    (h1.home / "trouble").unlink()
    (h1.home / "data/set").rmdir()
    h1.becomes("suspect", "(mount): ~/data: it is empty")
    (h1.home / "data/set").mkdir()
    (h1.home / "env").unlink()
    h1.becomes("suspect", "(python)", "is gone")
    (h1.home / "env").symlink_to(sys.prefix)
    h1.becomes("up")


def test_a_wrong_clock_and_a_lost_gpu(h1: BadHost, client: Client, tmp_path: Path) -> None:
    h1.stop()
    h1.start(LD_PRELOAD=str(shifted_clock.build(tmp_path / "clock.so", -3600)))
    h1.becomes("suspect", "(clock)", "behind")
    h1.stop()
    client.set_host("h1", gpus=1)
    nvml = Nvml(h1.home / "driver", Device("GPU-0", "A card", 8, error=GPU_IS_LOST))
    h1.start(LD_LIBRARY_PATH=str(nvml.directory))
    h1.becomes("suspect", "(gpu)", "GPU is lost")
    client.set_host("h1", gpus=0)


def test_tasks_leave_a_mount_that_hangs(h1: BadHost, client: Client, hanging: Path) -> None:
    (h1.home / "data/nfs").symlink_to(hanging)
    job = client.command(["sh", "-c", "test ! -e ~/data/nfs/file"], array=8, grace_s=0.1)
    assert hosts_of(job) == {"h2"}
    assert any("a file system that hangs" in each.reason for task in job.tasks() for each in task.attempts)
    assert hosts_of(client.command(["true"], on_host="h1")) == {"h1"}


def test_a_missing_interpreter_or_library_costs_no_task(h1: BadHost, client: Client) -> None:
    assert hosts_of(client.command(["interpreter", "-c", "true"], array=40)) == {"h2"}
    assert hosts_of(client.command([sys.executable, "-Sc", "print('.' * 999); import only_on_h2"], array=6)) == {"h2"}
    assert hosts_of(client.command(["env", "interpreter", "-c", "true"], array=8)) == {"h2"}
    h1.becomes("suspect", "(tasks)", "a missing program or interpreter")
    assert hosts_of(client.command(["true"], on_host="h1")) == {"h1"}


@pytest.mark.parametrize("retries", [0, 1])
def test_a_program_that_has_begun_in_a_shared_directory_runs_again_only_by_retries(
    h1: BadHost, client: Client, tmp_path: Path, retries: int
) -> None:
    line = "echo $DEPALMA_TASK_INDEX >> rows; interpreter -c 'sleep 0.1'"
    h1.put("interpreter", "#!/bin/sh\nsleep 1; exit 127")
    try:
        tasks = client.command(["sh", "-c", line], array=8, cwd=str(tmp_path), retries=retries).wait(60).tasks()
    finally:
        (h1.home / "interpreter").unlink()
    rows = (tmp_path / "rows").read_text().split()
    assert max(map(rows.count, rows)) == 1 + retries
    assert {task.state for task in tasks} == ({"succeeded"} if retries else {"succeeded", "failed"})


def test_a_disk_that_turns_read_only_costs_neither_a_retry_nor_a_report(h1: BadHost, client: Client) -> None:
    """Last, as the disk stays so."""
    wait = "touch ~/began.{0}; until test -e ~/go.{0}; do sleep 0.1; done; "
    writer = client.command(["sh", "-c", wait.format(1) + "echo a > file"], on_host="h1")
    ender = client.command(["sh", "-c", wait.format(2)], on_host="h1")
    _wait_until(lambda: len(list(h1.home.glob("began.*"))) == 2)
    run("mount", "-o", "remount,abort", h1.disk)  # as after an error of the disk
    h1.put("go.1", "")
    h1.becomes("suspect", "(disk)", "cannot be written")
    (task,) = _wait_until(writer.tasks, lambda tasks: tasks[0].state not in ("assigned", "running"))
    assert (task.state, task.attempts[0].reason[:11]) == ("queued", "not counted")
    h1.put("go.2", "")
    assert hosts_of(ender) == {"h1"}
    h1.stop()
    h1.start()
    assert h1.agent.wait(60) == 1
    assert "Free or repair the disk" in (h1.home / "log").read_text()
