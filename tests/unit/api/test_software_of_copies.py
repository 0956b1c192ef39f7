"""What the copy of a job keeps of its image or project. The system tests of both run such copies."""

from __future__ import annotations

import pytest

from depalma.api.image_copies import completed_changes
from depalma.api.problems import Problem
from depalma.api.software_warnings import software_warnings
from depalma.model import JobSpec
from depalma.model.images import Image
from depalma.model.jobs import Project

ON_HOST = {"python": "3.12"}
IN_IMAGE = {"image": Image("old", python="3.12")}
IN_PROJECT = {"project": Project(python="3.12.4")}
SHARED_PYTHON = {"project": Project(interpreter="/opt/python")}


def said(earlier, copy, kind="command"):
    return " ".join(software_warnings(JobSpec(kind=kind, **earlier), JobSpec(kind=kind, **copy), copy))


def test_a_function_needs_its_python_in_a_new_image_too_but_a_command_does_not():
    earlier = JobSpec(kind="function", **IN_IMAGE)
    assert completed_changes(earlier, {"image": Image("new")})["image"] == Image("new", python="3.12")
    assert completed_changes(earlier, {"image": Image("new"), "kind": "command"})["image"] == Image("new")


@pytest.mark.parametrize("earlier", [ON_HOST, IN_IMAGE, IN_PROJECT])
def test_a_function_is_refused_where_nothing_checks_its_python(earlier):
    for copy in (SHARED_PYTHON, {"project": Project(python="3.13")}, {"image": Image("new")}):
        with pytest.raises(Problem, match=r"sent from Python 3\.12"):
            said(earlier, copy, "function")
    for copy in (earlier, IN_PROJECT):
        assert said(earlier, copy, "function") == ""


@pytest.mark.parametrize(
    ("project", "lost"),
    [
        (Project(interpreter="/opt/python"), "--python /opt/python"),
        (Project(python="3.13"), "Python 3.13, but has 3.12"),
        (Project(packages_from="uv.lock and added packages"), "--with ..."),
    ],
)
def test_a_new_project_names_what_was_chosen_for_the_earlier_one(project, lost):
    assert said({"project": project}, IN_PROJECT).endswith(f"does not inherit {lost}")
    assert said({"project": project}, {"project": project}) == ""
