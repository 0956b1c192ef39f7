"""A command, a function, `exec` and ssh see the same variables and paths, with and without a sandbox and an image."""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
from pathlib import Path

import pytest

from depalma import Client
from depalma.agent.monitor.process_tree import MARKER
from depalma.client.submission import specs
from tests.support.gpus import Device, Nvml
from tests.support.images import Layout, missing_programs
from tests.system.calm import CALM, START_S

pytestmark = [
    pytest.mark.skipif(os.getuid() != 0, reason="only root can build the image"),
    pytest.mark.skipif(bool(missing_programs()), reason=f"not installed: {missing_programs()}"),
    pytest.mark.timeout(300),
]

PROBE = Path(__file__).with_name("environment_probe.py")
#: These describe one process, and not its attempt.
OF_A_PROCESS = {
    *("_", "SHLVL", "SHELL"),  # Shells and the SSH server set these.
    MARKER,  # The monitor tells process trees apart by this.
    "DEPALMA_REPORT_FD",  # Only a command has that descriptor.
    "DEPALMA_PIP_PYTHON",  # A function's pip installs for its own interpreter.
    "DEPALMA_SET_FOR_JOB",  # It repeats the other variables.
}
#: The values of these differ between any two jobs.
OF_A_JOB = {"DEPALMA_JOB_ID", "DEPALMA_FENCE", "DEPALMA_PORT_WEB"}


@pytest.fixture(scope="module")
def top(tmp_path_factory):
    directory = tmp_path_factory.mktemp("same")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CACHE_HOME", str(directory / "cache"))
        patch.setenv("LD_LIBRARY_PATH", str(directory / "driver"))
        patch.setenv("OLDPWD", str(directory))
        Nvml(directory / "driver", Device("GPU-1111", "A100", 40))
        yield directory


@pytest.fixture(scope="module")
def cluster(start_cluster, top):
    with start_cluster(masters=1, agents=1, slots=2, settings=CALM, start_s=START_S) as made, made.client() as client:
        (top / "from_code_log.py").touch()
        client.add_code(top / "from_code_log.py")
        (top / "token").write_text(client.add_user("ann").token)
        yield made


@pytest.fixture(scope="module")
def image(top):
    layout = Layout(top / "layout")
    layout.add_debian("debian")
    layout.add(
        "debian",
        base="debian",
        config=("env=PWD=/build", "env=COLOUR=red", "env=SHAPE=round", "env=PYTHONPATH=/opt/lib"),
    )
    return str(layout.path)


def view_of(text):
    seen = json.loads(text)
    variables = seen.pop("variables")
    return seen | {name: value for name, value in variables.items() if name not in OF_A_PROCESS}


def without_the_job(view):
    """Replaces what names the job or its slot."""
    text = json.dumps(view | dict.fromkeys(view.keys() & OF_A_JOB))
    return json.loads(re.sub(r"/scratch/w?[0-9_]+(/task)?", "/scratch/SLOT", text))


@pytest.mark.parametrize("in_image", [False, True], ids=["host", "image"])
@pytest.mark.parametrize("in_sandbox", [False, True], ids=["shared", "sandbox"])
def test_all_processes_see_the_same(in_sandbox, in_image, cluster, top, image, ctl, tmp_path, monkeypatch, wait_until):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    shutil.copy(PROBE, "probe.py")
    # bin/test sets a hash seed, which a caller adds to the `env` of functions only. Both jobs need the same `env`.
    monkeypatch.setattr(specs, "_own_hash_seed", dict)
    login = {"DEPALMA_TOKEN_FILE": str(top / "token"), "DEPALMA_CA": cluster.ca} if in_sandbox else {}
    options = {"project": ".", "checkpoint": "ckpt", "ports": ["web"], "gpus": 1}
    options["env"] = {"SHAPE": "square", "LD_LIBRARY_PATH": "/opt/mine", "DEPALMA_SCRATCH": "/stale"}
    options |= {"image": image} if in_image else {"python": sys.executable}

    def view_in(job):
        try:
            wait_until(lambda: job.logs().endswith("\n") or job.tasks()[0].error, timeout_s=120)
            assert not job.tasks()[0].error, job.logs(stream="stderr")
            own = view_of(job.logs())
            assert view_of(ctl("exec", str(job.id), "--", "python3", "probe.py", env=login).stdout) == own
            assert view_of(ctl("ssh", str(job.id), "-F", os.devnull, "python3 probe.py", env=login).stdout) == own
            return without_the_job(own)
        finally:
            job.cancel()

    token = (top / "token").read_text()
    with Client(cluster.masters, token=token, ca=cluster.ca) if in_sandbox else cluster.client() as client:
        command = view_in(client.command(["python3", "probe.py", "stay"], **options))
        function = view_in(client.map("probe:tell_and_stay", [0], **options))

    assert command["files"] == ["ckpt", "probe.py"]
    assert (command["SHAPE"], command.get("COLOUR")) == ("square", "red" if in_image else None)
    assert (command["DEPALMA_SCRATCH"], command["DEPALMA_GPU_UUIDS"]) == (command["cwd"], "GPU-1111")
    assert command["PWD"] == command["cwd"]
    assert "OLDPWD" not in command
    # Python puts the directory of a script on its path. For a function, the worker's copy of the project stands for it.
    for name in ("PATH", "PYTHONPATH", "DEPALMA_PIP_SHARED"):
        if in_image and name == "PYTHONPATH":  # There, a command has its project on the path too.
            for first in (name, "DEPALMA_PROJECT_PATH"):
                function[first] = function[first].replace("SLOT.project", "SLOT")
        elif name in function:
            function[name] = ":".join(entry for entry in function[name].split(":") if "SLOT.project" not in entry)
    assert command == function


@pytest.mark.parametrize("in_image", [False, True], ids=["host", "image"])
def test_pwd_names_the_working_directory_unless_the_job_sets_it(in_image, cluster, image, tmp_path):
    (tmp_path / "link").symlink_to("/etc")
    elsewhere = {"cwd": "/etc" if in_image else str(tmp_path / "link")}, "/etc"
    place = {"image": image} if in_image else {}
    with cluster.client() as client:
        for options, expected in [({"cwd": "/usr"}, "/usr"), elsewhere, ({"env": {"PWD": "x"}}, "x")]:
            command = client.command(["printenv", "PWD"], **options, **place)
            assert list(client.map("os:getenv", ["PWD"], **options, **place).results()) == [expected]
            command.wait()
            assert command.logs() == f"{expected}\n"


@pytest.mark.parametrize("in_image", [False, True], ids=["host", "image"])
def test_a_function_obeys_variables_that_are_read_when_a_process_starts(in_image, cluster, image):
    env = {"LD_PRELOAD": "libanl.so.1", "PYTHONNOUSERSITE": "1", "PYTHONSAFEPATH": "1", "LC_ALL": "C"}
    questions = [
        "'libanl' in open('/proc/self/maps').read()",
        "__import__('sys').flags.no_user_site",
        "__import__('locale').setlocale(0)",
    ]
    with cluster.client() as client:
        job = client.map("builtins:eval", questions, env=env, **({"image": image} if in_image else {}))
        assert list(job.results()) == [True, 1, "C"]


def test_a_command_in_an_image_keeps_the_c_locale(cluster, image):
    with cluster.client() as client:
        job = client.command(["printenv", "LC_CTYPE"], env={"LC_CTYPE": "C"}, image=image)
        job.wait()
        assert job.logs() == "C\n"
