"""Real Lightning and the Hugging Face Trainer, with the lines of the manual: three moves change no weight."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.system.calm import START_S, STEADY

PYTHON = os.environ.get("DEPALMA_TEST_TORCH_PYTHON", "")
SCRIPTS = Path(__file__).parent / "scripts/training"
PAGE = Path(__file__).parents[2] / "docs/checkpoints.md"
UV, TORCHRUN = f"{os.path.dirname(sys.executable)}/uv", f"{os.path.dirname(PYTHON)}/torchrun"
LAUNCHERS = {
    "script": ["bash", "-c", f'set -e; {PYTHON} "$0" | tee train.log'],
    "uv": [UV, "run", "--no-project", "--offline", "--no-cache", "--python", PYTHON, "python"],
    "torchrun": [TORCHRUN, "--standalone", "--local-addr", "127.0.0.1"],
}
#: The launcher of each attempt. Importing a library takes many seconds, so one job goes through all launchers.
#: Behind each of them, the training is warned once and resumes once.
ATTEMPTS = {
    "lightning": ("uv", "script", "torchrun", "uv"),
    "transformers": ("torchrun", "script", "uv", "torchrun"),
}
WARNINGS = {"lightning": {"signal": "USR1@200"}, "transformers": {"grace_s": 200}}

pytestmark = [
    pytest.mark.skipif(not PYTHON, reason="needs what bin/test --suite training installs"),
    pytest.mark.timeout(900),
]


class Training(NamedTuple):
    script: str
    launchers: tuple[str, ...]
    options: dict
    unbroken_output: str


@pytest.fixture(scope="module")
def cluster(start_cluster):
    made = start_cluster(masters=1, agents=2, slots=1, settings=STEADY, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture(scope="module", params=WARNINGS)
def training(request, tmp_path_factory):
    """Runs a training without Depalma. That also writes the library's bytecode, which all later starts use."""
    library, directory = request.param, tmp_path_factory.mktemp("training")
    blocks = re.findall(r"^```python\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)
    (directory / "manual.py").write_text(next(block for block in blocks if f"import {library}" in block))
    env = {
        "PYTHONPATH": str(directory),
        "OMP_NUM_THREADS": "1",
        "GLOO_SOCKET_IFNAME": "lo",
        "HF_HOME": str(directory),
        "HF_HUB_OFFLINE": "1",
        "HF_HUB_DISABLE_TELEMETRY": "1",
    }
    script = str(SCRIPTS / f"with_{library}.py")
    # Tasks inherit the host's variables, and some change the rounding, such as OPENBLAS_CORETYPE.
    output = subprocess.check_output([PYTHON, script], env=os.environ | env, cwd=directory, text=True)
    return Training(script, ATTEMPTS[library], {"env": env, **WARNINGS[library]}, output)


def printed(word, output):
    return re.findall(rf"^{word} (\w+)$", output, re.MULTILINE)


def command_of(training):
    """Returns a command that replaces itself with the attempt's launcher, which is then the task's main process."""
    cases = [
        f"{attempt}) exec {shlex.join([*LAUNCHERS[launcher], training.script])} ;;"
        for attempt, launcher in enumerate(training.launchers, 1)
    ]
    return ["sh", "-c", f"case $DEPALMA_ATTEMPT in {' '.join(cases)} *) exit 1 ;; esac"]


def test_a_training_that_is_moved_behind_each_launcher_ends_with_the_same_weights(ctl, client, wait_until, training):
    job = client.command(command_of(training), checkpoint="ckpt", **training.options)

    def move(attempt):
        wait_until(job.tasks, lambda tasks: tasks[0].state == "running")
        wait_until(lambda: "ready" in job.logs() or job.view().finished_at, timeout_s=200)
        (task,) = job.tasks()
        assert (task.state, task.attempt) == ("running", attempt), job.logs(stream="stderr")
        client.drain_host(task.host, deadline_s=0)
        try:
            wait_until(job.tasks, lambda tasks: tasks[0].attempt > attempt, timeout_s=200)
        finally:
            client.undrain_host(task.host)

    move(1)
    move(2)
    move(3)
    assert job.wait(200).state == "succeeded", job.logs(stream="stderr")
    output = "".join(
        ctl("logs", str(job.id), "--attempt", attempt, code=None).stdout for attempt in ("1", "2", "3", "4")
    )
    assert printed("signals", output) == ["1", "1", "1"], training.launchers
    assert printed("step", output) == [str(step) for step in range(12)], job.tasks()[0].attempts
    assert printed("weights", output) == printed("weights", training.unbroken_output) != []
