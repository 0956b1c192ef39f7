"""Hosts install the environments of projects with the real uv, also when processes die in the middle."""

from __future__ import annotations

import os
import platform
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, HostMismatch, JobFailed, JobHandle, LocalCluster
from depalma.common.files.package_files import run_tool, uv_program
from depalma.errors import ConfigError
from tests.support.package_server import PackageServer, project_with, serving
from tests.support.pythons import other_python

SETTINGS = {"lease_s": 60}


@pytest.fixture(autouse=True)
def _own_cache(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path_factory.getbasetemp() / "cache"))
    monkeypatch.setenv("UV_PYTHON_DOWNLOADS", "never")


@pytest.fixture
def server() -> Iterator[PackageServer]:
    with serving() as running:
        yield running


def user_of(cluster: LocalCluster, name: str) -> Client:
    with cluster.client() as shared:
        return Client(cluster.masters, token=shared.add_user(name).token, ca=cluster.ca)


def output_of(job: JobHandle) -> str:
    assert job.wait(100).state == "succeeded", (job.tasks()[0].error, job.logs(stream="stderr"))
    return job.logs().strip()


TASKS = """
import importlib.util, pathlib, sys, time
import depalma, numpy

def meet(places):
    own, other = map(pathlib.Path, places)
    own.touch()
    while not other.exists() and not depalma.should_stop():
        time.sleep(0.05)
    depalma.report(loss=0.5)
    lent = [name for name in ("aiohttp", "pytest", "yaml") if importlib.util.find_spec(name)]
    return "%d.%d" % sys.version_info[:2], numpy.__version__, lent, bytes(2_000_000)
"""


@pytest.mark.timeout(400)
def test_two_users_run_at_once_with_their_own_numpy_and_python(cluster: LocalCluster, tmp_path: Path) -> None:
    wanted = {"ann": (platform.python_version().rpartition(".")[0], "2.3.2"), "bob": (other_python()[0], "2.3.4")}
    for name, (python, numpy) in wanted.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "tasks.py").write_text(TASKS)
        (tmp_path / name / ".python-version").write_text(python)
        (tmp_path / name / "requirements.txt").write_text(f"numpy=={numpy}")
    places = [str(tmp_path / f"{name} runs") for name in wanted]
    with user_of(cluster, "ann") as ann, user_of(cluster, "bob") as bob:
        anns = ann.map("tasks:meet", [places], project=tmp_path / "ann", on_host="h1")
        bobs = bob.map("tasks:meet", [places[::-1]], project=tmp_path / "bob", on_host="h1")
        for job, versions in ((anns, wanted["ann"]), (bobs, wanted["bob"])):
            (result,) = job.results(300)
            assert (*result[:3], len(result[3])) == (*versions, [], 2_000_000)
        large_arguments = [bob.submit(bytes, 2_000_000), bytes(2_000_000)]
        assert set(bob.map("builtins:len", large_arguments, project=tmp_path / "bob").results(100)) == {2_000_000}
        command = ["python", "-c", f"import tasks; print(*tasks.meet({places})[:2])"]
        assert output_of(bob.command(command, project=tmp_path / "bob")) == " ".join(wanted["bob"])


def test_an_installation_holds_nothing_and_its_files_are_fetched_once(
    client: Client, server: PackageServer, tmp_path: Path, wait_until: Callable[..., Any]
) -> None:
    project = project_with(tmp_path, server.wheel("msgspec", "0.0", os.urandom(2_000_000)), server.sdist("source"))
    command = ["python", "-c", "import msgspec, source; print(msgspec.VERSION)"]
    server.is_open.clear()
    job = client.command(command, project=project, array=4, gang=4)
    wait_until(lambda: client.get(f"/v1/jobs/{job.id}/why")["verdict"], lambda line: "is installing 2 packages" in line)
    assert client.command(["true"], array=4, gang=4).wait(100).state == "succeeded", "all slots are free"
    assert {task.attempt for task in job.tasks()} == {0}, "no attempt has begun, so no time limit runs"
    server.is_open.set()
    assert job.wait(100).logs(0) == "0.0\n", "the project's package comes before the one that Depalma uses"
    assert {task.host for task in job.tasks()} == {"h1", "h2"}
    assert server.downloads == {"msgspec": 1, "source": 1}


def test_an_installed_environment_needs_no_index(
    cluster: LocalCluster, client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = ["python", "-c", "import lasting; print(lasting.VERSION)"]
    with serving() as server:
        project = project_with(tmp_path / "lab", server.wheel("lasting"))
        assert output_of(client.command(command, project=project, on_host="h1")) == "1.0"
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))  # The client remembers nothing.
    with cluster.client() as later:
        for host in ("h1", "h2"):
            assert output_of(later.command(command, project=project, on_host=host)) == "1.0"
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache of cleo"))
    with user_of(cluster, "cleo") as other, pytest.raises(ConfigError, match="a package that this machine"):
        other.command(command, project=project)


def test_a_build_runs_in_the_sandbox_and_fails_its_job_once(
    cluster: LocalCluster, ctl: Any, server: PackageServer, tmp_path: Path
) -> None:
    code = f"import os; raise SystemExit('sees the token: %s' % os.access({cluster.token_file!r}, os.R_OK))"
    with user_of(cluster, "cay") as cay:
        job = cay.command(["true"], project=project_with(tmp_path, server.sdist("broken", code)), array=20, retries=3)
        with pytest.raises(JobFailed, match=r"cannot be installed on h\d: broken 1.0 has no wheel"):
            list(job.results(100))
        assert {(task.state, task.attempt) for task in job.tasks()} == {("failed", 0)}
        failure = job.view().failure
        assert "broken 1.0 has no wheel" in failure.cause
        assert "sees the token: False" in failure.stderr
        assert ctl("logs", str(job.id)).stderr.count("sees the token: False") == 1
        assert {(host.state, host.reason) for host in cay.hosts()} == {("up", "")}
    assert server.downloads == {"broken": 1}


def test_a_task_submits_without_depalma_in_its_lock(client: Client, server: PackageServer, tmp_path: Path) -> None:
    code = "import depalma; print(depalma.Client().submit(len, bytes(2_000_000)).result())"
    job = client.command(["python", "-c", code], project=project_with(tmp_path, server.wheel("other")))
    assert output_of(job) == "2000000"


def test_a_shared_interpreter_runs_commands_and_functions(client: Client, tmp_path: Path) -> None:
    version, base = other_python()
    run_tool(uv_program(), "venv", "--no-project", "--python", base, tmp_path)
    (tmp_path / f"lib/python{version}/site-packages/depalma.py").write_text("raise SystemExit('another release')")
    python = str(tmp_path / "bin/python")
    assert output_of(client.command(["python3", "-c", "import sys; print(sys.prefix)"], python=python)) == str(tmp_path)
    assert list(client.map("sysconfig:get_config_var", ["py_version_short"], python=python).results(100)) == [version]
    with pytest.raises(HostMismatch, match=f"is Python {version}"):
        list(client.map(lambda number: number, [1], python=python).results(100))


def test_an_installation_outlasts_its_agent_and_the_leader(
    fresh_cluster: Callable[..., LocalCluster], server: PackageServer, tmp_path: Path, wait_until: Callable[..., Any]
) -> None:
    cluster = fresh_cluster(masters=1, agents=1, settings=SETTINGS)
    project = project_with(tmp_path, server.wheel("slow"))
    command = ["python", "-c", "import slow; print(slow.__file__)"]
    with user_of(cluster, "ann") as ann:
        server.is_open.clear()
        job = ann.command(command, project=project)
        for downloads, victim in enumerate(("h1", "m1"), 1):
            wait_until(lambda: len(server.requests), downloads.__eq__)
            cluster.kill(victim)
            cluster.restart(victim)
        server.is_open.set()
        module = Path(output_of(job))
        assert (job.tasks()[0].attempt, len(server.requests)) == (1, 2)

        cluster.kill("h1")
        run_tool(uv_program(), "pip", "uninstall", "--python", module.parents[3], "slow")
        cluster.restart("h1")
        assert output_of(ann.command(command, project=project)) == str(module), "it was installed again"
        assert len(server.requests) == 2


@pytest.mark.parametrize(("unused_s", "settings"), [(30 * 86_400, {}), (3600, {"host_data_bytes": 4_000_000})])
def test_an_environment_goes_when_it_is_unused_or_over_the_budget(
    fresh_cluster: Callable[..., LocalCluster],
    server: PackageServer,
    tmp_path: Path,
    wait_until: Callable[..., Any],
    unused_s: int,
    settings: dict[str, int],
) -> None:
    cluster = fresh_cluster(masters=1, agents=1, settings=SETTINGS | settings)
    project = project_with(tmp_path, server.wheel("large", data=os.urandom(3_000_000)))
    with cluster.client() as client:
        environment = Path(output_of(client.command(["printenv", "VIRTUAL_ENV"], project=project)))
        cluster.kill("h1")
        os.utime(environment.parents[1] / "ready" / environment.name, (0, time.time() - unused_s))
        cluster.restart("h1")
        wait_until(lambda: os.listdir(environment.parent), lambda names: not names)
        output_of(client.command(["python", "-c", "import large"], project=project))


@pytest.mark.timeout(600)
@pytest.mark.skipif(not shutil.which("micromamba"), reason="this needs micromamba")
def test_conda_packages_are_installed_in_the_sandbox_and_passed_on(cluster: LocalCluster, tmp_path: Path) -> None:
    (tmp_path / "environment.yml").write_text("channels: [conda-forge]\ndependencies: [python=3.12, {pip: [six]}]")
    command = ["python", "-c", "import os, six, sys; print(sys.prefix == os.environ['CONDA_PREFIX'])"]
    with user_of(cluster, "dan") as dan:
        assert list(dan.map("six:ensure_str", [b"a"], project=tmp_path, on_host="h1").results(500)) == ["a"]
        assert output_of(dan.command(command, project=tmp_path, on_host="h2")) == "True"
