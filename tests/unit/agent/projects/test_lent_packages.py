"""A task can submit jobs with only the packages that its agent lends."""

import subprocess
import sys
from pathlib import Path

from depalma.agent.projects.runtime import lent_packages, replace_link


def test_a_task_can_name_an_image_for_its_jobs(tmp_path):
    for name, package in lent_packages().items():
        replace_link(tmp_path / Path(name).name, package)
    modules = "depalma.client.images, depalma.client.project.client_projects"
    subprocess.run([sys.executable, "-S", "-c", f"import {modules}"], cwd=tmp_path, check=True)
