"""What the copy of a job keeps of its image. tests/system/test_images_as_docker.py runs such copies."""

from __future__ import annotations

from depalma.api.image_copies import completed_changes
from depalma.model import JobSpec
from depalma.model.images import Image


def test_a_function_needs_its_python_in_a_new_image_too_but_a_command_does_not():
    earlier = JobSpec(kind="function", image=Image("old", python="3.12"))
    assert completed_changes(earlier, {"image": Image("new")})["image"] == Image("new", python="3.12")
    assert completed_changes(earlier, {"image": Image("new"), "kind": "command"})["image"] == Image("new")
