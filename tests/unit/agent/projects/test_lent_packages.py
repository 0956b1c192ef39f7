"""A task can submit jobs with only the packages that its agent lends."""

import subprocess
import sys
from pathlib import Path

from depalma.agent.environments.directory import runtime_directory
from depalma.agent.environments.lent_packages import lent_packages, replace_link
from depalma.agent.projects.runtime import ProjectRuntime


def test_a_task_can_name_an_image_for_its_jobs(tmp_path):
    for name, package in lent_packages().items():
        replace_link(tmp_path / Path(name).name, package)
    modules = "depalma.client.project.images, depalma.client.project.client_projects"
    subprocess.run([sys.executable, "-S", "-c", f"import {modules}"], cwd=tmp_path, check=True)


def test_a_newer_python_finds_its_directory_and_so_does_not_complain(tmp_path):
    ProjectRuntime(tmp_path)
    assert (runtime_directory(tmp_path) / "python3.15/site-packages").is_dir()
