"""A newcomer's tasks in a terminal of 80 by 24. What is typed was first read from `-h` or from a message.

tests/system/test_daily_loop.py walks the rest: why a job waits, its output, failures, more memory, and draining a host.
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.package_server import project_with, serving
from tests.system.one_master import small_cluster  # noqa: F401
from tests.system.tmux import Terminal, found

URL = r"(http://127\.0\.0\.1:\d+)"
TRAINING = """
import pathlib, sys
import depalma, optimizer
saved = pathlib.Path("ckpt/epoch")
saved.parent.mkdir(exist_ok=True)
epoch = int(saved.read_text()) + 1 if saved.exists() else 1
saved.write_text(str(epoch))
pathlib.Path("model.txt").write_text(sys.argv[-1])
depalma.report(loss=len(sys.argv[-1]))
print("epoch", epoch)
"""


@pytest.fixture
def work(tmp_path) -> Path:
    (tmp_path / "work").mkdir()
    return tmp_path / "work"


@pytest.fixture
def environment(environment, tmp_path) -> dict[str, str]:
    return environment | {"HOME": str(tmp_path), "LOGNAME": "ann", "BROWSER": "true"}


@pytest.fixture
def terminal(environment, work, client, wait_until) -> Iterator[Terminal]:
    with closing(Terminal(environment, work, wait_until)) as made:
        yield made
    for job in client.jobs():
        client.cancel(job.id)


def offered(pattern: str, screen: str) -> str:
    """Returns the words of the example or the hint on the screen that matches, without its comment."""
    return found(rf"depalmactl (?=.*{pattern})(.*?)(?: +#.*)?$", screen)


def option_for(wish: str, screen: str) -> str:
    return found(rf"^  (--[\w-]+) .*{wish}", screen)


def fetch(url: str) -> str:
    with urllib.request.urlopen(url, timeout=60) as answer:
        return answer.read().decode()


def test_train_go_on_sweep_and_clean_up(terminal, work):
    (work / "train.py").write_text(TRAINING)
    about_run = terminal.run("run -h")
    checkpoint, like = option_for("go on from job", about_run), option_for("Repeat", about_run)
    with serving() as packages:
        project_with(work, packages.wheel("optimizer", "1"))
        training = offered(option_for("its packages", about_run), about_run)
        assert "epoch 1" in terminal.run(training.replace(" -- ", f" {checkpoint} ckpt -- "))
    assert f"{checkpoint} DIR[=job:N]" in about_run
    assert "epoch 2" in terminal.run(f"run {like} train.py {checkpoint} ckpt=job:last")

    about_map = terminal.run("map -h")
    options = f"{option_for('Keep these files', about_map)} model.txt {option_for('Wait for', about_map)}"
    ended = terminal.run(offered("train.py", about_map).replace("map", f"map {options}"))
    sweep = found(r"job (\d+) succeeded", ended)
    ranking = terminal.run(offered("best tasks", terminal.run("show -h")).replace("42", sweep))
    best = found(rf"^ *{sweep}\.\d +succeeded +(\S+)", ranking)
    terminal.run(offered("result", ended))
    assert (work / "DIR" / best / "model.txt").read_text() == "0.1"

    about_data = terminal.run("data add -h")
    terminal.run(offered("job:42", about_data).replace("42", sweep))
    terminal.run(offered("~/datasets", about_data).replace("~/datasets/images", "DIR"))
    data = option_for("data set", about_run)
    terminal.run(f"run {data} tokens {data} images -- cmp tokens/0.1/model.txt images/0.1/model.txt")

    advice = terminal.run("du", code=2)
    assert re.search(r"^ann .*\d Ki?B", terminal.run(found("`(.*?)` shows what takes disk", advice)), re.MULTILINE)
    terminal.start(f"{found(r'`([a-z]+) JOB` frees', advice)} {sweep}")
    terminal.see("Delete them for good?")
    terminal.press("y", "Enter")
    assert "removed the files" in terminal.finish()


def test_look_into_a_running_job_and_let_a_colleague_in(terminal, work, client, environment, wait_until):
    server = f"echo 0.5 > log.csv; exec {sys.executable} -m http.server -b 127.0.0.1 {{port}}"
    job = client.command(["sh", "-c", server], name="long", user="ann", ports=["web"], timeout_s=3600)
    about_set = terminal.run("set -h")
    terminal.run(f"set long {option_for('time limit', about_set)} {found(r'([^ ]+) adds an hour', about_set)}")
    assert client.get(f"/v1/jobs/{job.id}")["asked"]["timeout_s"] == 2 * 3600

    (work / "bob").touch(0o600)
    (work / "bob").write_text(client.add_user("bob").token)
    about_forward = terminal.run("forward -h")
    terminal.run(offered("let ann", about_forward).replace("42", "long").replace("ann", "bob"))
    terminal.start(offered("all ports", about_forward).replace("42", f"{job.id} --token-file bob"))
    assert fetch(found(URL, terminal.see(URL)) + "/log.csv") == "0.5\n"
    terminal.press("C-c")
    terminal.finish(130)

    terminal.run(offered("while it runs", terminal.run("result -h")).replace("42", "long"))
    assert (work / "results" / "log.csv").read_text() == "0.5\n"

    about_ssh = terminal.run("ssh -h")
    terminal.run(offered("rsync", about_ssh).replace("~/.ssh/config", "ssh_config"))
    (work / "data").mkdir()
    (work / "data" / "note").write_text("from the laptop\n")
    rsync = found(r"^  (rsync .*)", about_ssh).replace("42", "long").split()
    subprocess.run(rsync, cwd=work, env=environment | {"RSYNC_RSH": "ssh -F ssh_config"}, check=True, timeout=60)
    assert "from the laptop" in terminal.run(f"ssh long -F {os.devnull} cat data/note")

    terminal.run("cancel long")
    wait_until(lambda: job.tasks()[0].left_files)
    terminal.run(offered("result", terminal.run("show long")), code=1)  # The files of a cancelled job are not whole.
    assert (work / "DIR" / "log.csv").read_text() == "0.5\n"


def test_watch_a_job_in_tensorboard(terminal, work, client, environment, wait_until):
    path = f"{Path(sys.executable).parent}:{os.defpath}"
    job = client.command(["sleep", "600"], name="watched", user="ann", env={"PATH": path})
    wait_until(lambda: job.state == "running")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = str(free.getsockname()[1])
    about_forward = terminal.run("forward -h").replace("42", "watched").replace("6006", port)
    with closing(Terminal(environment, work, wait_until)) as second:
        second.start(offered("tensorboard", about_forward))
        terminal.start(offered("its own number", about_forward))
        assert "runs" in fetch(found(URL, terminal.see(URL)) + "/data/logdir")


def test_leave_a_shell_and_return(terminal):
    started = terminal.run(f"run {option_for('in the background', terminal.run('run -h'))} -- sh")
    leave = found(r"press Enter and type\s+(~\w)", terminal.run("attach -h"))
    terminal.start(offered("attach", started))
    terminal.see(r"^[#$] *$")
    terminal.press("expr 1000 + 337", "Enter")
    terminal.see("1337")
    terminal.press("Enter", leave)
    terminal.start(offered("attach", terminal.finish()))
    terminal.see(r"1337[#$\s]*\Z")  # The scrollback is there, and the message about leaving is gone.
    terminal.press("exit 7", "Enter")
    terminal.finish(7)


def test_return_to_a_notebook_and_find_its_files(terminal, work, environment, wait_until):
    way_back = offered("return to it", terminal.run("notebook -h"))
    terminal.start(f"notebook --python {sys.executable}")  # This Python has JupyterLab, so no index is needed.
    job = found(r"job (\d+)", terminal.see(URL))
    with closing(Terminal(environment, work, wait_until)) as second:
        second.run(f"exec {job} -- sh -c 'echo 1,2 > table.csv'")
        second.start(way_back.replace("42", job))
        url = found(r"(http://\S+token=\w+)", second.see("token="))
        assert fetch(url.replace("/lab?", "/files/table.csv?")) == "1,2\n"
    terminal.press("C-c")
    terminal.finish(130)
    assert (work / "table.csv").read_text() == "1,2\n"
