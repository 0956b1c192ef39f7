"""A cluster that the first release has started is upgraded under load, after two attempts that have to go back."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from chaos.waiting import wait_until
from depalma.model.features import CURRENT_LEVEL, level_of_release
from tests.chaos.test_cluster_over_ssh import ROOT, Lab, actions, joined, lab, pids, states
from tests.compat.releases import LAST_RELEASE, released

pytestmark = pytest.mark.timeout(900)
MASTERS = {"m1": "a", "m2": "b", "m3": "c"}
FAULT = """
import os, sys
if any(os.path.exists(os.path.expanduser(f"~/break-{word}")) for word in sys.orig_argv):
    sys.exit("broken on purpose")
"""


def breakable_release(directory: Path) -> Path:
    """Returns today's source, whose module X does not start where there is a file ~/break-X."""
    shutil.copytree(ROOT / "depalma", directory / "depalma")
    with (directory / "depalma/__init__.py").open("a") as file:
        file.write(FAULT)
    return directory


@contextmanager
def under_load(made: Lab, marks: Path) -> Iterator[None]:
    """Asserts at its end that each call had its result, and that each task ran once, from its begin to its end."""
    urls = ",".join(f"https://{made.network.address(machine)}:7070" for machine in MASTERS.values())
    argv = [sys.executable, ROOT / "tests/compat/steady_load.py", "load", urls, made.secrets / "token", marks]
    environ = {**made.environ, "DEPALMA_CA": str(made.secrets / "ca.crt")}
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environ) as load:
        try:
            assert load.stdout.readline() == b"begun\n"
            yield
            assert json.loads(load.communicate(timeout=200)[0])["wrong"] == []
        finally:
            load.kill()

    def unfinished() -> list[str]:
        lines = Counter(line.split()[1] for line in marks.read_text().splitlines())
        return [task for task, count in lines.items() if count != 2]

    wait_until(unfinished, lambda tasks: not tasks, within_s=60, what="each task began once and ended once")


def on_release(made: Lab, rows: list[dict], release: Path) -> set[str]:
    return {name for name, pid in pids(rows).items() if f"/{release.name}/" in made.command(str(pid))}


@pytest.mark.alone  # Its load comes by the clock, so on a busy machine it takes the processor from the upgrades.
def test_an_upgrade_goes_back_or_through_and_tasks_go_on(
    needs: Callable[..., None], tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    needs("sshd", "ssh", "ssh-keygen")
    (environments := tmp_path / "environments").mkdir()
    with lab("a b c", tmp_path, environments) as made:
        made.write(MASTERS, {"h1": "a", "h2": "b"})
        made.environ["PYTHONPATH"] = str(released("3de037e", tmp_path_factory).source)
        made.ctl("init")
        rows, _ = made.ctl("up", "--offline")
        everybody = set(pids(rows))
        (old,) = environments.glob("*/")
        with made.client() as client, under_load(made, tmp_path / "marks"):
            made.environ["PYTHONPATH"] = str(breakable_release(tmp_path / "new"))
            gate = tmp_path / "gate"
            long = client.command(["sh", "-c", f"until [ -e {gate} ]; do sleep 0.5; done"])
            busy = wait_until(lambda: long.tasks("running"), within_s=60, what="the long task runs")[0].host
            (other,) = {"h1", "h2"} - {busy}

            # The master whose turn is last does not come up.
            leader = next(master.id for master in client.masters() if master.role == "leader")
            (fault := made.ssh.home(MASTERS[leader]) / "break-depalma.master").touch()
            rows, said = made.ctl("up", "--offline", code=1)
            assert "broken on purpose" in said
            assert "failed and was rolled back" in said
            assert actions(rows)[leader] == "rolled back"
            assert on_release(made, rows, old) == everybody
            fault.unlink()

            # All masters come up, but no agent.
            (fault := made.ssh.home({"h1": "a", "h2": "b"}[other]) / "break-depalma.remote").touch()
            rows, said = made.ctl("up", "--drain", "5", code=1)
            assert actions(rows) == dict.fromkeys((*MASTERS, other), "rolled back"), said
            assert on_release(made, rows, old) == everybody
            assert states(client) == {"h1": "up", "h2": "up"}
            fault.unlink()

            # A host that stays busy keeps its release and its task.
            rows, said = made.ctl("up", "--drain", "5", code=1)
            assert on_release(made, rows, old) == {busy}, said
            assert "still runs 1 task" in "".join(row["reason"] for row in rows)
            assert states(client) == {"h1": "up", "h2": "up"}
            assert old.exists()

            # The drain of an administrator stays, and a host that has joined from its own installation comes along.
            client.drain_host(busy, reason="new fan")
            gate.touch()
            made.environ["PYTHONPATH"] = str(released("3de037e", tmp_path_factory).source)
            with joined(made, client, "c", "guest"):
                made.environ["PYTHONPATH"] = str(tmp_path / "new")
                rows, _ = made.ctl("up")
            assert actions(rows) == {busy: "restarted", "guest": "restarted"}
            assert states(client) == {busy: "drained", other: "up", "guest": "up"}
            assert [(task.state, task.attempt) for task in long.wait(60).tasks()] == [("succeeded", 1)]
            (new,) = environments.glob("*/")
            assert new != old
            assert on_release(made, rows, new) == {*everybody, "guest"}
        made.ctl("down")


def test_an_upgrade_of_the_last_release_raises_the_level_and_neither_waits_for_a_command_nor_ends_it(
    needs: Callable[..., None], tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    needs("sshd", "ssh", "ssh-keygen")
    (environments := tmp_path / "environments").mkdir()
    with lab("a", tmp_path, environments) as made:
        made.write({"m1": "a"}, {"h1": "a"})
        made.environ["PYTHONPATH"] = str(released(LAST_RELEASE, tmp_path_factory).source)
        made.ctl("init")
        made.ctl("up", "--offline")
        (old,) = environments.glob("*/")
        with made.client() as client:
            gate = tmp_path / "gate"
            job = client.command(
                ["sh", "-c", f"echo a; until [ -e {gate} ]; do sleep 0.5; done; echo b"], survive_s=300
            )
            wait_until(lambda: job.tasks("running"), within_s=60, what="the command runs")

            made.environ["PYTHONPATH"] = str(breakable_release(tmp_path / "new"))
            (fault := made.ssh.home("a") / "break-depalma.remote").touch()
            rows, said = made.ctl("up", "--offline", "--drain", "5", code=1)
            assert actions(rows) == {"m1": "rolled back", "h1": "rolled back"}, said
            assert client.get("/v1/masters")["feature_level"] == level_of_release(LAST_RELEASE)
            fault.unlink()
            rows, said = made.ctl("up", "--offline", "--drain", "5")

            wait_until(lambda: client.get("/v1/masters")["feature_level"] == CURRENT_LEVEL, within_s=60, what="a rise")
            assert not on_release(made, rows, old), said
            assert old.exists(), "the monitor still runs from it"
            gate.touch()
            assert [(task.state, task.attempt) for task in job.wait(60).tasks()] == [("succeeded", 1)]
            assert job.logs() == "a\nb\n"
            assert client.submit(pow, 2, 3).result(60) == 8
        made.ctl("down")
