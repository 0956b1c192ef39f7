"""What the copy of a job keeps of its image or project. The system tests of both run such copies."""

from __future__ import annotations

import pytest

from depalma.master.api.copied_software import check_software, completed_image_changes
from depalma.master.api.problems import Problem
from depalma.model import JobSpec
from depalma.model.jobs import Project
from depalma.model.software.images import Image

ON_HOST = {"python": "3.12"}
IN_IMAGE = {"image": Image("old", python="3.12")}
IN_PROJECT = {"project": Project(python="3.12.4")}
SHARED_PYTHON = {"project": Project(interpreter="/opt/python")}


def copy_function(earlier, copy):
    check_software(JobSpec(kind="function", **earlier), JobSpec(kind="function", **copy), copy)


def test_a_function_needs_its_python_in_a_new_image_too_but_a_command_does_not():
    earlier = JobSpec(kind="function", **IN_IMAGE)
    assert completed_image_changes(earlier, {"image": Image("new")})["image"] == Image("new", python="3.12")
    assert completed_image_changes(earlier, {"image": Image("new"), "kind": "command"})["image"] == Image("new")


@pytest.mark.parametrize("earlier", [ON_HOST, IN_IMAGE, IN_PROJECT])
def test_a_function_is_not_copied_to_where_nothing_checks_its_python(earlier):
    for copy in (SHARED_PYTHON, {"project": Project(python="3.13")}, {"image": Image("new")}):
        with pytest.raises(Problem, match=r"sent from Python 3\.12"):
            copy_function(earlier, copy)
    for copy in (earlier, IN_PROJECT):
        copy_function(earlier, copy)
