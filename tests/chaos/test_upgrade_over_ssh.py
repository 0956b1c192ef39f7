"""`cluster up` upgrades a cluster of the previous release under load, after attempts that must change nothing."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from chaos.waiting import wait_until
from depalma import __version__
from depalma.common.files.package_files import uv_program
from tests.chaos.test_cluster_over_ssh import ROOT, Lab, actions, joined, lab, pids, states
from tests.compat.mixed_cluster import as_upgrader
from tests.compat.releases import COMMITS, PREVIOUS, released
from tests.compat.upgrade_load import under_load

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


def on_release(made: Lab, rows: list[dict], release: Path) -> set[str]:
    return {name for name, pid in pids(rows).items() if f"/{release.name}/" in made.command(str(pid))}


def variables_of(made: Lab) -> dict[str, str]:
    urls = ",".join(f"https://{made.network.address(machine)}:7070" for machine in MASTERS.values())
    secrets = {"DEPALMA_TOKEN_FILE": made.secrets / "token", "DEPALMA_CA": made.secrets / "ca.crt"}
    return {"DEPALMA_MASTERS": urls, **{name: str(path) for name, path in secrets.items()}}


@contextmanager
def broken(made: Lab, module: str, *machines: str) -> Iterator[None]:
    """Keeps a module of the new release from starting on these machines."""
    faults = [made.ssh.home(machine) / f"break-{module}" for machine in machines]
    for fault in faults:
        fault.touch()
    yield
    for fault in faults:
        fault.unlink()


# Its load comes by the clock, and it has the default lease, so its suite runs one test at a time.
def test_an_upgrade_changes_nothing_or_goes_through_and_tasks_go_on(
    needs: Callable[..., None], tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    needs("sshd", "ssh", "ssh-keygen")
    previous = released(PREVIOUS, tmp_path_factory)
    (environments := tmp_path / "environments").mkdir()
    with lab("a b c", tmp_path, environments) as made:
        made.write(MASTERS, {"h1": "a", "h2": "b"}, lease_s=10.0)
        made.change(lambda config: [host.update(slots=3) for host in config["hosts"]])
        made.environ["PYTHONPATH"] = str(previous.source)
        made.ctl("init")
        rows, _ = made.ctl("up", "--offline")
        before = pids(rows)
        (old,) = environments.glob("*/")
        with as_upgrader(made.client()) as client, under_load(previous, variables_of(made), tmp_path, client) as load:
            made.environ["PYTHONPATH"] = str(breakable_release(tmp_path / "new"))

            for module in ("depalma.deploy.masters.before_upgrade", "depalma.remote"):
                with broken(made, module, *"abc"):
                    rows, said = made.ctl("up", "--offline", code=1)
                assert "nothing was changed" in said
                assert "broken on purpose" in said
                assert pids(rows) == before

            # The master with which the new majority would begin does not come up.
            leader = next(master.id for master in client.masters() if master.role == "leader")
            with broken(made, "depalma.master", MASTERS[leader]):
                rows, said = made.ctl("up", code=1)
            assert "failed and was rolled back" in said
            assert actions(rows)[leader] == "rolled back"
            assert on_release(made, rows, old) == set(before)
            wait_until(lambda: states(client) == {"h1": "up", "h2": "up"}, within_s=60, what="no host is left drained")
            load.goes_on()

            # A host that stays busy keeps its release and its task.
            gate = tmp_path / "gate"
            waits = ["sh", "-c", f"until [ -e {gate} ]; do sleep 0.5; done"]
            spec = {"kind": "command", "argv": waits, "survive_s": 0, "on_host": "h1"}
            bound = client.job(client.post("/v1/jobs", spec)["id"])
            wait_until(lambda: bound.tasks("running"), within_s=60, what="the task runs")
            # The least busy host is emptied first. By chance that may be h1, and then the advice is to try again.
            rows, said = wait_until(
                lambda: made.ctl("up", "--drain", "5", code=1),
                lambda outcome: "no host has finished its tasks" not in outcome[1],
                within_s=180,
                what="an upgrade that begins with h2",
            )
            assert on_release(made, rows, old) == {"h1"}, said
            assert "still runs 1 task" in "".join(row["reason"] for row in rows)
            assert states(client) == {"h1": "up", "h2": "up"}
            assert "cluster up" in client.host("h1").reason
            load.goes_on()

            # The drain of an administrator stays, and a host that has joined from its own installation comes along.
            client.drain_host("h1", reason="new fan")
            gate.touch()
            made.environ["PYTHONPATH"] = str(previous.source)
            with joined(made, client, "c", "guest"):
                made.environ["PYTHONPATH"] = str(tmp_path / "new")
                rows, said = made.ctl("up")
            assert actions(rows) == {"h1": "restarted", "guest": "restarted"}
            assert states(client) | {"h1": "up"} == {"h1": "up", "h2": "up", "guest": "up"}
            assert "new fan" in client.host("h1").reason
            assert not on_release(made, rows, old), said
            assert [(task.state, task.attempt) for task in bound.wait(60).tasks()] == [("succeeded", 1)]
            load.goes_on()
        made.ctl("down")

        # The backup is the way back, so the previous release has to read it.
        backups = [path for machine in "abc" for path in made.ssh.home(machine).glob("state/*/backup-before-upgrade")]
        assert backups
        for backup in backups:
            previous.run("-m", "depalma.ctl", "snapshot", "inspect", backup, folder=tmp_path)


#: Each host gets a function that begins to call others when a file is there.
NESTED = """
import depalma, os, sys, time
def parent(directory):
    open(f"{directory}/began-{os.environ['DEPALMA_HOST']}-{os.environ['DEPALMA_ATTEMPT']}", "w").close()
    while not os.path.exists(f"{directory}/go-{os.environ['DEPALMA_HOST']}"):
        time.sleep(0.1)
    return depalma.Client().submit(pow, 2, 3).result()
with depalma.Client() as client:
    print(*(client.map(parent, [sys.argv[1]], on_host=host).id for host in ("h1", "h2")))
"""


def test_functions_that_call_others_end_although_every_host_has_one(
    needs: Callable[..., None], tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    needs("sshd", "ssh", "ssh-keygen")
    previous = released(PREVIOUS, tmp_path_factory)
    (environments := tmp_path / "environments").mkdir()
    with lab("a b c", tmp_path, environments) as made, ThreadPoolExecutor(1) as pool:
        made.write(MASTERS, {"h1": "a", "h2": "b"}, lease_s=10.0)
        made.change(lambda config: [host.update(slots=2) for host in config["hosts"]])
        made.environ["PYTHONPATH"] = str(previous.source)
        made.ctl("init")
        before = pids(made.ctl("up", "--offline")[0])
        jobs = previous.run("-c", NESTED, tmp_path, folder=tmp_path, **variables_of(made)).stdout.split()
        wait_until(lambda: len(list(tmp_path.glob("began-*"))) == 2, within_s=60, what="both functions run")
        del made.environ["PYTHONPATH"]
        with as_upgrader(made.client()) as client:
            rows, said = made.ctl("up", "--offline", "--drain", "1", code=1)
            assert "nothing was changed" in said
            assert pids(rows) == before
            assert states(client) == {"h1": "up", "h2": "up"}

            upgrade = pool.submit(made.ctl, "up", "--offline")
            try:
                wait_until(lambda: states(client)["h1"] == "draining", within_s=120, what="h1 is drained")
                (tmp_path / "go-h1").touch()
                wait_until(lambda: client.host("h1").version == __version__, within_s=180, what="h1 is upgraded")
            finally:
                (tmp_path / "go-h1").touch()
                (tmp_path / "go-h2").touch()
            assert set(actions(upgrade.result()[0])) == set(before)
            assert [list(client.job(int(job)).results()) for job in jobs] == [[8], [8]]
        assert sorted(path.name for path in tmp_path.glob("began-*")) == ["began-h1-1", "began-h2-1"]
        made.ctl("down")


def test_a_stopped_cluster_is_backed_up_before_its_upgrade_and_only_then(
    needs: Callable[..., None], tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    needs("sshd", "ssh", "ssh-keygen")
    (environments := tmp_path / "environments").mkdir()
    with lab("a", tmp_path, environments) as made:
        made.write({"m1": "a"}, {"h1": "a"})
        made.environ["PYTHONPATH"] = str(released(PREVIOUS, tmp_path_factory).source)
        made.ctl("init")
        made.ctl("up", "--offline")
        made.ctl("down")

        made.environ["PYTHONPATH"] = str(breakable_release(tmp_path / "new"))
        with broken(made, "depalma.deploy.masters.before_upgrade", "a"):
            rows, said = made.ctl("up", "--offline", code=1)
        assert "nothing was changed" in said
        assert not any(pids(rows).values())
        made.ctl("up", "--offline")
        (backup,) = made.ssh.home("a").glob("state/*/backup-before-upgrade/*.backup")

        made.ctl("down")
        made.ctl("up", "--offline")
        assert list(backup.parent.glob("*.backup")) == [backup]
        made.ctl("down")


def test_the_first_release_is_upgraded_once_its_tasks_have_ended(needs: Callable[..., None], tmp_path: Path) -> None:
    """It runs on the Python of its time, so the upgrade has to find a newer one."""
    needs("sshd", "ssh", "ssh-keygen", "/usr/bin/python3.11")
    old, uv = tmp_path / "first", uv_program()
    subprocess.run([uv, "venv", "--quiet", "--python", "/usr/bin/python3.11", old], check=True)
    release = f"git+{ROOT.as_uri()}@{COMMITS['0.1']}"
    subprocess.run([uv, "pip", "install", "--quiet", "--python", old, release, "pip"], check=True)
    (environments := tmp_path / "environments").mkdir()
    with lab("a", tmp_path, environments) as made:
        made.write({"m1": "a"}, {"h1": "a"})
        made.python = str(old / "bin/python")
        made.ctl("init")
        rows, _ = made.ctl("up", "--offline", "--python", "/usr/bin/python3.11")
        before = pids(rows)
        with as_upgrader(made.client()) as client:
            gate = tmp_path / "gate"
            waits = ["sh", "-c", f"until [ -e {gate} ]; do sleep 0.5; done; echo done"]
            job = client.post("/v1/jobs", {"kind": "command", "argv": waits})["id"]
            wait_until(lambda: client.get(f"/v1/jobs/{job}")["started_at"], within_s=60, what="the command runs")

            made.python = sys.executable
            rows, said = made.ctl("up", "--offline", code=1)
            assert "nothing was changed" in said
            assert pids(rows) == before

            gate.touch()
            wait_until(lambda: client.get(f"/v1/jobs/{job}")["finished_at"], within_s=60, what="the command ends")
            rows, said = made.ctl("up", "--offline")
            assert actions(rows) == {"m1": "restarted", "h1": "restarted"}, said
            assert client.job(job).logs() == "done\n"
            assert client.submit(pow, 2, 3).result(60) == 8
        made.ctl("down")
