"""What a job asks for on top of the image of the task that submits it."""

import msgspec
import pytest

from depalma.client.project.image_packages import with_more_packages, with_new_packages
from depalma.client.project.request import ProjectRequest, request_in_image
from depalma.model.attempts.in_task import JOB_PROJECT
from depalma.model.jobs import Project
from depalma.model.software.images import Image


def test_the_tasks_version_of_a_package_wins_over_the_projects_default():
    image = Image("example", packages=("Plot_Lib==2",))
    request = request_in_image(image, {"packages": ["plot-lib==1", "six"]}, {"packages": ["gamma"]})
    assert set(with_more_packages(image, request).packages) == {"Plot_Lib==2", "six", "gamma"}


@pytest.mark.parametrize(
    ("added", "stays"),
    [
        ("six", True),
        ("Six[more]>=1", True),
        ("six; os_name == 'posix'", True),
        ("six==2", False),
        ("six @ http://a/b", False),
    ],
)
def test_only_another_exact_version_replaces_that_of_the_task(added, stays):
    image = Image("example", packages=("six==1",))
    request = request_in_image(image, {}, {"packages": [added]})
    assert with_more_packages(image, request).packages == ("six==1",) * stays + (added,)


def test_a_default_list_of_packages_does_not_matter_to_a_job_that_keeps_the_tasks_project(tmp_path, monkeypatch):
    (tmp_path / "requirements.txt").touch()
    monkeypatch.setenv(JOB_PROJECT, msgspec.json.encode(Project()).decode())
    defaults = {"project": tmp_path / "requirements.txt"}
    assert request_in_image(Image("example"), defaults, {"packages": ["six"]}).packages == ("six",)


@pytest.mark.parametrize(
    ("inline", "given", "packages"),
    [
        ("six<2", (), {"six<2", "six==1"}),
        ("six>=1", (), {"six>=1", "six==1"}),
        ("six<2", ("six<2",), {"six<2"}),
        ("six==2", (), {"six==2"}),
        ("six", ("six>=2",), {"six", "six>=2"}),
    ],
)
def test_a_scripts_range_replaces_the_range_of_a_copied_job_but_not_its_pin(inline, given, packages):
    earlier = Image("example", packages=("six<2", "six==1"))
    request = ProjectRequest(here="/", packages=given, script_metadata=f"dependencies = ['{inline}']")
    assert set(with_new_packages(earlier, request).packages) == packages
