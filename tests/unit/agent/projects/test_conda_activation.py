"""What the scripts of a conda environment set reaches its workers."""

from __future__ import annotations

import pytest

from depalma.agent.environments.directory import ACTIVATION, EnvironmentDirectory
from depalma.agent.projects import activation
from depalma.agent.projects.feature import ProjectFeature
from depalma.common.files.package_files import PackageProblem
from depalma.model.jobs import JobSpec, Payload, Project
from tests.support.launch_plans import plan_of
from tests.support.user_projects import write

DIGEST = "a" * 64
FILES = {
    "conda-meta/history": "",
    "etc/conda/env_vars.d/a.json": '{"ARCH": "sm90"}',
    "etc/conda/activate.d/a.sh": 'echo noise; false; export CC=gcc FLAGS="-x=$ARCH\nß"; return',
    "etc/conda/activate.d/b.sh": 'export LD_LIBRARY_PATH="$CONDA_PREFIX/lib:$LD_LIBRARY_PATH"',
}


def test_a_worker_starts_with_the_variables_of_packages_and_those_of_its_job_win(tmp_path):
    prefix = write(EnvironmentDirectory(tmp_path, "ann").own / DIGEST, FILES)
    (prefix / ACTIVATION).write_bytes(activation.encode(activation.activate(prefix)))
    project, env = Project(environment=Payload(digest=DIGEST)), {"CC": "clang", "LD_LIBRARY_PATH": "/mine"}
    spec = JobSpec(kind="function", function="m:f", user="ann", project=project, env=env)
    variables = plan_of(spec, ProjectFeature(tmp_path, None, None), user="ann").variables.for_interpreter()

    assert (variables["FLAGS"], variables["LD_LIBRARY_PATH"]) == ("-x=sm90\nß", f"{prefix}/lib:/mine")
    assert variables["CC"] == "clang"
    assert not variables.keys() & {"HOME", "SHLVL", "NO_COLOR"}


@pytest.mark.parametrize("code", [0, 1])
def test_a_script_that_ends_the_shell_fails_the_installation(code, tmp_path):
    with pytest.raises(PackageProblem, match=r"activate\.d"):
        activation.activate(write(tmp_path, {"etc/conda/activate.d/a.sh": f"exit {code}"}))


def test_an_environment_that_was_never_activated_is_installed_again(tmp_path):
    directory = EnvironmentDirectory(tmp_path, "ann")
    directory.create()
    prefix = write(directory.own / DIGEST, FILES)
    directory.mark_ready(DIGEST)
    assert not directory.is_intact(DIGEST)
    (prefix / ACTIVATION).touch()
    assert directory.is_intact(DIGEST)
