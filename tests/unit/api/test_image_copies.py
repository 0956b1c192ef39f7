"""What the copy of a job keeps of its image. tests/system/test_images_as_docker.py runs such copies."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from depalma.api.image_copies import with_python_of_function
from depalma.model import JobSpec
from depalma.model.images import Image
from depalma.model.jobs import Project


@pytest.mark.parametrize(
    "fields", [{"python": "3.12"}, {"image": Image("old", python="3.12")}, {"project": Project(python="3.12.4")}]
)
def test_a_function_needs_its_python_in_a_new_image_too_but_a_command_does_not(fields):
    earlier = JobSpec(kind="function", **fields)
    copy = replace(earlier, image=Image("new"), project=None)
    assert with_python_of_function(earlier, copy) == JobSpec(kind="function", image=Image("new", python="3.12"))
    assert with_python_of_function(earlier, replace(copy, kind="command")).image == Image("new")


@pytest.mark.parametrize(("of_image", "of_host"), [("3.12", "3.12"), ("any", "")])
def test_a_function_that_leaves_its_image_needs_that_python_of_the_host(of_image, of_host):
    earlier = JobSpec(kind="function", image=Image("old", python=of_image))
    assert with_python_of_function(earlier, replace(earlier, image=None)).python == of_host
