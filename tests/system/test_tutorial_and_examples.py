"""The tutorial and the examples that users copy work as they are written. They install NumPy from the package index."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.warnings import warnings_in

ROOT = Path(__file__).parents[2]
TUTORIAL = (ROOT / "docs" / "tutorial.md").read_text()

pytestmark = pytest.mark.timeout(400)


@pytest.fixture(scope="module", autouse=True)
def _package_index(tmp_path_factory):
    """Gives clients and hosts the public CAs, which tests/conftest.py takes away, and a cache of their own."""
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("SSL_CERT_FILE")
        if "PIP_CERT" in os.environ:
            patch.setenv("SSL_CERT_FILE", os.environ["PIP_CERT"])
        patch.setenv("XDG_CACHE_HOME", str(tmp_path_factory.mktemp("cache")))
        patch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
        yield


@pytest.fixture
def examples(tmp_path):
    return shutil.copytree(ROOT / "examples", tmp_path / "examples")


def shell(command, directory, environment):
    return subprocess.run(
        ["bash", "-c", f"{command} 2>&1"], cwd=directory, env=environment, input="", capture_output=True, text=True
    )


def tutorial_steps():
    """Yields each command of the tutorial's sessions, with the lines that it is said to print."""
    for block in re.findall(r"^```console\n(.*?)^```", TUTORIAL, re.DOTALL | re.MULTILINE):
        for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, *lines = step.splitlines()
            yield command, lines


def test_the_tutorial_prints_what_it_says(examples, tmp_path):
    environment = os.environ | {"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path), "PYTHONUTF8": "1"}
    for name in ("XDG_STATE_HOME", "DEPALMA_MASTERS", "DEPALMA_CONTEXT"):
        environment.pop(name, None)
    directory = examples.parent
    try:
        for command, lines in tutorial_steps():
            if command.startswith("cd "):
                directory /= command.removeprefix("cd ")
                continue
            # A ranking has columns for parameters only at a terminal.
            at_terminal = f"NO_COLOR=1 script -qec {shlex.quote(command)} /dev/null"
            done = shell(at_terminal if "--sort" in command else command, directory, environment)
            is_meant_to_fail = "--timeout 1s" in command
            assert bool(done.returncode) == is_meant_to_fail, done
            assert is_meant_to_fail or "900T" in command or warnings_in(done.stdout) == []
            for line in lines:
                assert re.search(re.escape(line).replace("…", ".*"), done.stdout), (line, done)
    finally:
        shell("depalmactl dev --stop", directory, environment)


def test_the_cluster_file_of_the_tutorial_is_valid(ctl, tmp_path):
    (tmp_path / "lab.yaml").write_text(TUTORIAL.split("```yaml\n")[1].split("```")[0])

    assert "2 hosts" in ctl("config", "check", "lab.yaml").stdout


def run_example(name, examples, environment):
    """Runs the command that the list of examples gives for a directory."""
    command = re.search(rf"\]\({name}/.*`(.+)` \|$", (examples / "README.md").read_text(), re.MULTILINE)[1]
    done = shell(command, examples / name, environment)
    assert done.returncode == 0, done.stdout
    assert warnings_in(done.stdout) == []


def test_the_sweep_leaves_a_file_for_each_task(examples, environment, ctl, tmp_path):
    run_example("sweep", examples, environment)
    ctl("result", "last", "--output", "results")

    assert len({file.read_text() for file in tmp_path.glob("results/*/fit.csv")}) == 3


def test_the_slurm_array_finds_all_primes_up_to_100_000(examples, environment, ctl):
    run_example("slurm", examples, environment)

    assert sum(int(line.split()[0]) for line in ctl("logs", "last").stdout.splitlines()) == 9592


def test_the_pipeline_passes_its_files_on(examples, environment, ctl, tmp_path):
    run_example("pipeline", examples, environment)
    ctl("result", "last", "--output", "results")

    assert (tmp_path / "results" / "report.txt").read_text() == "growth per day: 0.50\ncorrelation: 0.998\n"


def test_the_notebook_runs_in_a_kernel(examples, environment):
    done = shell("jupyter execute --inplace --startup_timeout 200 bootstrap.ipynb", examples, environment)

    assert done.returncode == 0, done.stdout
    assert "From 2000 samples: the median is between 0.9" in (examples / "bootstrap.ipynb").read_text()
