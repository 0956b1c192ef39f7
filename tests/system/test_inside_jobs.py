"""What a job has on its host: the files of running and of interrupted attempts, its own packages, its TensorBoard."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from depalma import Client, LocalCluster, Rejected
from tests.support.package_server import project_with, serving, wheel_of
from tests.support.processes import living
from tests.support.running_ctl import running_ctl
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.long
MANUAL = Path(__file__).parents[2] / "docs/interactive.md"
WITH_THIS_PYTHON = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}"}


@pytest.fixture(scope="module")
def cluster(start_cluster) -> Iterator[LocalCluster]:
    with start_cluster(masters=1, agents=1, slots=4, settings=STEADY, start_s=START_S) as made:
        yield made


@pytest.fixture(scope="module")
def ann(cluster) -> Iterator[Client]:
    """A user whose tasks run in a sandbox."""
    with cluster.client() as shared, Client(cluster.masters, token=shared.add_user("ann").token) as made:
        yield made


@pytest.fixture
def agent_directory(cluster) -> Path:
    return next(Path(cluster.directory).glob("*/staged")).parent


def files(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def printed(job) -> str:
    assert job.wait(100).state == "succeeded", job.logs(stream="stderr")
    return job.logs(stream="stdout")


def test_result_gives_the_files_of_a_running_task(ann, ctl, tmp_path, wait_until):
    (tmp_path / "given").touch()
    script = """mkdir out; seq 400000 >out/log; echo odd >"$(printf '%%41 \\377')"; ln -s .. up; mkfifo pipe
        echo ready; while echo more >>out/log; do sleep 0.01; done"""
    job = ann.command(["sh", "-c", script], inputs=[tmp_path / "given"], outputs=["out"])
    wait_until(lambda: job.tasks()[0].state == "running" and "ready" in job.logs())
    said = ctl("result", str(job.id), "--all", "--output", "all").stderr
    assert "as they are now" in said
    assert re.findall(r"(\w+) is left out", said) == ["up"]
    got = files(tmp_path / "all")
    assert got.pop("out/log").replace(b"more\n", b"") == b"".join(b"%d\n" % n for n in range(1, 400_001))
    assert got == {"%41 \udcff": b"odd\n"}
    with pytest.warns(UserWarning, match="still running"):
        assert files(job.outputs(tmp_path / "named")).keys() == {"out/log"}
    for path in ("../0/given", "up/0/given", "/given", "pipe", "%00"):
        with pytest.raises(Rejected, match="cannot be read"):
            ann.get(f"/v1/tasks/{job.id}.0/live-files", path=path)
    job.cancel()


def test_files_that_are_gone_are_not_offered(ann, ctl, agent_directory):
    job = ann.command(["touch", "model"])
    (task,) = job.as_completed(60)
    with pytest.raises(Rejected, match="fetches them"):
        task.outputs()
    shutil.rmtree(agent_directory / f"output/{job.id}/0.1.files")
    with pytest.raises(Rejected, match=r"has removed them since$"):
        task.outputs()
    assert "--output" not in ctl("result", str(job.id), code=1).stderr


@pytest.fixture
def wheel(tmp_path, monkeypatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    contents = {
        "late.py": "VERSION = 2\ndef main(): print('script')",
        "late-2.dist-info/entry_points.txt": "[console_scripts]\nlate = late:main",
    }
    (path := tmp_path / "late-2-py3-none-any.whl").write_bytes(wheel_of("late", "2", contents))
    return path


def test_pip_upgrades_a_package_of_a_project_for_one_attempt(ann, wheel, tmp_path):
    show = "python -c 'import late; print(late.VERSION)'"
    with serving() as server:
        project = project_with(tmp_path / "project", server.wheel("late", "1"))
        line = f"{show}; pip install -q --no-index {wheel.name}; {show}; late"
        job = ann.command(["sh", "-ec", line], project=project, inputs=[wheel])
        assert printed(job).split() == ["1", "2", "script"]
        assert "--with" in job.logs(stream="stderr")
        assert job.tasks()[0].left_files is None
        assert printed(ann.command(["sh", "-c", f"{show}; ! command -v late"], project=project)) == "1\n"


def test_a_running_python_imports_at_once_and_an_own_environment_is_left_alone(client, wheel):
    install = f"install -q --no-index {wheel}"
    script = f"""python -m venv --without-pip own; own/bin/python -m pip {install}; own/bin/late
        {Path(sys.executable).with_name("pip")} --version >&2
        python -c 'import late' || echo missing
        python -c 'import os; os.system("pip {install}"); import late; print(late.VERSION)'"""
    assert printed(client.command(["sh", "-ec", script], env=WITH_THIS_PYTHON)).split() == ["script", "missing", "2"]


def test_what_a_function_installs_reaches_no_other_worker(client, wheel):
    def version(install: bool) -> int:
        if install:
            subprocess.run([sys.executable, "-m", "pip", "install", "-q", "--no-index", str(wheel)], check=True)
        return __import__("late").VERSION

    with client.executor(1) as executor:
        assert [executor.submit(version, install).result(100) for install in (True, False)] == [2, 2]
    with pytest.raises(Exception, match="late"):
        client.submit(version, False).result(100)


TRAINING = """
import time
from tensorboard.summary import Writer
writer = Writer("runs")
writer.add_scalar("loss", 0.25, step=7)
writer.flush()
print("ready")
time.sleep(600)
"""


def test_the_manuals_recipe_shows_a_running_training_in_tensorboard(ann, environment, tmp_path, wait_until):
    job = ann.command(["python", "-c", TRAINING], env=WITH_THIS_PYTHON | {"PIP_NO_INDEX": "1"})
    wait_until(lambda: job.tasks()[0].state == "running" and "ready" in job.logs())
    with socket.create_server(("127.0.0.1", 0)) as free:
        ours = {"42": str(job.id), "6006": str(free.getsockname()[1])}
    recipe = MANUAL.read_text().partition("## TensorBoard")[2].split("```")[1].splitlines()[1:]
    install, serve, forward = ([ours.get(word, word) for word in shlex.split(line, True)[1:]] for line in recipe)
    with running_ctl(*install, env=environment, cwd=tmp_path) as installing:
        assert installing.exit_code() == 0
    with running_ctl(*serve, env=environment, cwd=tmp_path) as serving_board:
        serving_board.expect(r"TensorBoard \S+ at")
        with running_ctl(*forward, env=environment, cwd=tmp_path) as forwarding:
            url = forwarding.expect(r"http://127\.0\.0\.1:\d+")

            def get(path: str):
                with urllib.request.urlopen(f"{url}/data/plugin/scalars/{path}", timeout=60) as answer:
                    return json.load(answer)

            wait_until(lambda: "loss" in get("tags").get(".", {}))
            assert [point[1:] for point in get("scalars?run=.&tag=loss")] == [[7, 0.25]]
    job.cancel()


@pytest.mark.parametrize("what_ends", ["agent", "service", "lease", "machine"])
def test_files_outlive_an_interruption(cluster, client, ann, agent_directory, tmp_path, wait_until, what_ends):
    def train(_: int) -> None:
        Path("model").write_text("weights\n")
        Path("litter").touch()
        os.write(1, b"ready")
        time.sleep(600)

    (tmp_path / "given").touch()
    options = {"outputs": ["model"], "inputs": [tmp_path / "given"], "restartable": False}
    jobs = [user.map(train, [0], **options) for user in (client, ann)]
    if what_ends != "agent":  # The next agent would take these over.
        argv = ["sh", "-c", "echo weights >model; touch litter; echo ready; sleep 600"]
        jobs += [user.command(argv, **options) for user in (client, ann)]
    wait_until(lambda: all(any(agent_directory.glob(f"running/{job.id}.*")) and "ready" in job.logs() for job in jobs))

    agent = psutil.Process(int((agent_directory / "lock").read_text()))
    if what_ends == "lease":  # An agent gives up its lease when its monitor dies.
        living(agent.children(), psutil.Process.children)[0].kill()
    else:
        everything = [agent, *agent.children(recursive=True)] if what_ends == "machine" else []
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for process in everything:
                with suppress(psutil.NoSuchProcess):
                    process.send_signal(number)
        cluster.kill("h1", signal.SIGTERM if what_ends == "service" else signal.SIGKILL)
        cluster.restart("h1")
    assert {job.wait(100).state for job in jobs} <= {"lost", "failed"}
    cluster.wait_ready()
    for job in jobs:
        with pytest.warns(UserWarning, match="may be incomplete"):
            assert files(job.outputs(tmp_path / str(job.id), 0)) == {"model": b"weights\n", "litter": b""}
        assert (agent_directory / f"output/{job.id}/0.1.files/named").read_text() == "1"
